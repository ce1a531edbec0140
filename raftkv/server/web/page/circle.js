// Draws the members in a circle: role, term, vote, lease and election timer, connections, and votes as they are cast.
"use strict";
(() => {
  const { element, cluster, setText } = raft;
  const VOTE_SHOWN_SECONDS = 3;
  /** Shorter timers are renewed several times between two moments, so running them down would show what never was. */
  const RUNNING_TIMER_SECONDS_MIN = 2;

  const FRAME_MS = 40;
  const LABEL_HEIGHT = 42; // of the two lines under a member

  const legend = element(
    "ul",
    { class: "legend" },
    element("li", {}, element("span", { class: "ring", "aria-hidden": "true" }), "election timer"),
    element("li", {}, element("span", { class: "ring lease", "aria-hidden": "true" }), "leader's lease"),
    element("li", { class: "of-cuts" }, element("span", { "aria-hidden": "true" }, "✂"), "cut off"),
  );
  const links = element("svg", { class: "links", "aria-hidden": "true" });
  const stage = element("div", { class: "circle" }, links);
  document.getElementById("cluster").append(stage, legend);
  const nodes = new Map();
  let drawn = 0;
  let linksDrawn = "";
  let isMoving = !matchMedia("(prefers-reduced-motion: reduce)").matches;
  matchMedia("(prefers-reduced-motion: reduce)").addEventListener("change", (query) => (isMoving = !query.matches));

  raft.circle = {
    stage,
    legend,
    /** Where a member is drawn: {x, y, radius} in pixels of `stage`; undefined if it isn't. */
    position: (id) => nodes.get(id)?.position,
    isMoving: () => isMoving,
  };

  const makeNode = (id) => {
    const timer = element("circle", { class: "timer", cx: 50, cy: 50, r: 47, pathLength: 1 });
    const node = {
      timer,
      term: element("span", { class: "term" }),
      role: element("span", { class: "role" }),
      note: element("span", { class: "note" }),
    };
    node.button = element(
      "button",
      { type: "button", class: "node", onclick: () => raft.select({ member: id }) },
      element(
        "span",
        { class: "disc" },
        element("span", { class: "fill" }),
        element("svg", { viewBox: "0 0 100 100", "aria-hidden": "true" }, element("circle", { class: "track", cx: 50, cy: 50, r: 47 }), timer),
        element("span", { class: "number" }, element("span", { class: "hidden" }, "Node "), id),
        node.term,
      ),
      node.role,
      node.note,
      id === raft.data.node && element("span", { class: "here" }, "this node"),
    );
    stage.append(node.button);
    return node;
  };

  /** A member with a new disk does not know what it has lost, so ask the one that knows most. */
  const isWiped = (member) => {
    const running = [...cluster.members.values()].filter((other) => other.state === "up");
    const informed = raft.leader() ?? running.sort((a, b) => b.log.committed - a.log.committed)[0];
    return member.state === "up" && Boolean(informed?.wiped?.includes(member.id));
  };

  /** What is worth a line under the role. */
  const noteOf = (member) => {
    if (member.state !== "up") return { voter: "", learner: "learner", none: member.state }[member.membership];
    if (isWiped(member)) return "new disk: no vote";
    if (member.role === "pre-candidate") return "asks if it could win";
    if (member.role === "candidate") return member.votes.length === 1 ? "1 vote" : `${member.votes.length} votes`;
    if (member.role === "leader") return member.membership === "none" ? "removed" : member.serving ? "" : "not serving yet";
    if (member.membership !== "voter") return "has no vote";
    return member.voted_for ? `voted for ${member.voted_for}` : "has not voted";
  };

  const place = () => {
    const [width, height] = [stage.clientWidth, stage.clientHeight];
    const radius = Math.min(42, width / 11, (width * 1.7) / Math.max(nodes.size, 1) / 2);
    stage.style.setProperty("--radius", `${radius}px`);
    stage.classList.toggle("crowded", nodes.size > 5 && width < 90 * nodes.size);
    links.setAttribute("viewBox", `0 0 ${width} ${height}`);
    const ids = [...nodes.keys()].sort((a, b) => a - b);
    const angles = ids.map((_, place) => (place / ids.length) * 2 * Math.PI - Math.PI / 2);
    const lowest = Math.max(...angles.map(Math.sin));
    const vertical = ids.length > 1 ? (height - 2 * radius - LABEL_HEIGHT) / (1 + lowest) : 0;
    const horizontal = Math.min((width - 2 * radius - 44) / 2, vertical * 1.4);
    linksDrawn = "";
    ids.forEach((id, place) => {
      const x = width / 2 + horizontal * Math.cos(angles[place]);
      const y = radius + vertical * (1 + Math.sin(angles[place]));
      const node = nodes.get(id);
      node.position = { x, y, radius };
      node.button.style.left = `${x}px`;
      node.button.style.top = `${y - radius}px`;
    });
  };

  const line = (kind, from, to, mark) => {
    const [a, b] = [nodes.get(from)?.position, nodes.get(to)?.position];
    if (!a || !b) return [];
    const length = Math.hypot(b.x - a.x, b.y - a.y) || 1;
    const [dx, dy] = [(b.x - a.x) / length, (b.y - a.y) / length];
    const gap = a.radius + 8;
    const ends = { x1: a.x + dx * gap, y1: a.y + dy * gap, x2: b.x - dx * gap, y2: b.y - dy * gap };
    const drawn = element("line", { class: kind, ...ends });
    return mark ? [drawn, element("text", { class: kind, x: (a.x + b.x) / 2, y: (a.y + b.y) / 2 }, mark)] : [drawn];
  };

  /** The lines between the members: [class, from, to, mark]. */
  const connections = () => {
    const members = [...cluster.members.values()];
    const found = [];
    for (const a of members) {
      for (const b of members) {
        if (a.id >= b.id) continue;
        if (a.cut_from.includes(b.id) || b.cut_from.includes(a.id)) found.push(["cut", a.id, b.id, "✂"]);
        else if ([a, b].some((each) => each.state !== "up" || raft.roleOf(each) === "removed")) continue;
        else if (a.term === b.term && (a.leader === b.id || b.leader === a.id)) found.push(["follows", a.id, b.id]);
        else found.push(["link", a.id, b.id]);
      }
    }
    const term = Math.max(...members.map((member) => member.term));
    for (const event of cluster.events.slice(-50)) {
      if (event.term < term || event.time < cluster.time - VOTE_SHOWN_SECONDS || event.member === event.peer) continue;
      if (event.kind === "vote") found.push([`vote ${raft.termClass(event.term)}`, event.member, event.peer, "✓"]);
      if (event.kind === "no vote") found.push(["no-vote", event.member, event.peer, "✕"]);
    }
    return found;
  };

  const drawLinks = () => {
    const found = connections();
    const key = JSON.stringify(found);
    if (key === linksDrawn) return;
    linksDrawn = key;
    links.replaceChildren(...found.flatMap((connection) => line(...connection)));
  };

  /** The part of a member's lease (as leader) or election timeout that is left, between 0 and 1. */
  const timeLeft = (member) => {
    const [left, whole] =
      member.role === "leader" ? [member.lease, member.lease_duration] : [member.election, member.election_timeout];
    if (member.state !== "up" || member.membership === "learner" || left === null || !whole) return 0; // a learner starts no election
    const passed = isMoving && whole >= RUNNING_TIMER_SECONDS_MIN ? raft.now() - cluster.time : 0;
    return Math.max(0, Math.min(1, (left - passed) / whole));
  };

  const drawTimers = () => {
    for (const [id, node] of nodes) {
      const left = timeLeft(cluster.members.get(id)).toFixed(3);
      if (node.left !== left) node.timer.style.strokeDashoffset = 1 - left;
      node.left = left;
    }
  };

  const draw = () => {
    const known = nodes.size;
    for (const [id, node] of nodes) {
      if (!cluster.members.has(id)) {
        node.button.remove();
        nodes.delete(id);
      }
    }
    const isOther = known !== nodes.size;
    const added = [...cluster.members.keys()].filter((id) => !nodes.has(id)).sort((a, b) => a - b);
    for (const id of added) nodes.set(id, makeNode(id));
    if (isOther || added.length) place();
    for (const [id, node] of nodes) {
      const member = cluster.members.get(id);
      const look = [member.state === "up" ? member.role : "down", raft.roleOf(member) === "removed" && "removed", raft.termClass(member.term)];
      node.button.className = `node ${look.filter(Boolean).join(" ")}`;
      node.button.setAttribute("aria-pressed", raft.selection?.member === id);
      setText(node.term, `term ${member.term}`);
      setText(node.role, raft.roleOf(member));
      setText(node.note, noteOf(member));
      node.note.classList.toggle("wiped", isWiped(member));
    }
    const members = [...cluster.members.values()];
    legend.className = `legend ${raft.termClass(Math.max(0, ...members.map((member) => member.term)))}`;
    legend.querySelector(".of-cuts").hidden = !members.some((member) => member.cut_from.length);
    drawLinks();
    drawTimers();
  };

  const animate = (now) => {
    if (isMoving && now - drawn > FRAME_MS) {
      drawn = now;
      drawTimers();
    }
    requestAnimationFrame(animate);
  };

  new ResizeObserver(() => {
    place();
    drawLinks();
  }).observe(stage);
  raft.on("moment", draw);
  raft.on("reset", draw);
  raft.on("select", draw);
  requestAnimationFrame(animate);
})();
