// Lets messages fly between the members: a few dots for those of one kind, not one for each. The playground knows
// each message, and draws it with `raft.traffic`.
"use strict";
(() => {
  const { element, cluster, circle } = raft;
  const FLIGHT_MS = 450;
  const BETWEEN_MOMENTS_MS = 250;
  const FRAME_MS = 30; // a canvas of this rate costs a machine without a graphics card little
  const DOTS_MAX = 100;
  const DOTS_OF_A_KIND_MAX = 2;
  /** What each kind of dot looks like: its radius, whether it is a square, its fill, its edge, and its mark. */
  const LOOKS = {
    heartbeat: { radius: 4.5, fill: "--paper", edge: "--muted" },
    entries: { radius: 6, isSquare: true, fill: "--term" },
    reply: { radius: 2.5, fill: "--muted" },
    question: { radius: 8.5, fill: "--paper", edge: "--ink", mark: "?" },
    vote: { radius: 8.5, fill: "--paper", edge: "--ink", mark: "✓" },
    refusal: { radius: 8.5, fill: "--paper", edge: "--bad", mark: "✕" },
    snapshot: { radius: 9, isSquare: true, fill: "--paper", edge: "--ink", mark: "S" },
    transfer: { radius: 8.5, fill: "--paper", edge: "--ink", mark: "!" },
  };
  /** Requests. A response starts when its request has arrived. */
  const REQUESTS = {
    heartbeat: "heartbeat",
    entries: "entries",
    "pre-vote": "question",
    vote: "question",
    snapshot: "snapshot",
    "timeout now": "transfer",
  };
  const LEGEND = {
    heartbeat: "heartbeat",
    entries: "entries",
    reply: "response",
    question: "asks for a vote",
    vote: "vote",
    refusal: "refusal",
    snapshot: "snapshot",
    transfer: "asks to take over",
  };
  /** The legend has these only after the first such message. */
  const RARE = ["snapshot", "transfer"];

  const canvas = element("canvas", { class: "traffic", "aria-hidden": "true" });
  circle.stage.append(canvas);
  let dots = [];
  let drawn = 0;
  let isRunning = false;

  const paint = (brush, { radius, isSquare, fill, edge, mark }, color, x, y) => {
    brush.beginPath();
    if (isSquare) brush.roundRect(x - radius, y - radius, 2 * radius, 2 * radius, 2.5);
    else brush.arc(x, y, radius, 0, 2 * Math.PI);
    brush.fillStyle = color(fill);
    brush.fill();
    if (!edge) return;
    brush.strokeStyle = brush.fillStyle = color(edge);
    brush.lineWidth = 1.5;
    brush.stroke();
    if (mark) brush.fillText(mark, x, y + 0.5);
  };

  /** A canvas whose units are CSS pixels, empty. */
  const prepare = (canvas, width, height) => {
    const scale = devicePixelRatio;
    const size = [Math.round(width * scale), Math.round(height * scale)];
    if (canvas.width !== size[0] || canvas.height !== size[1]) [canvas.width, canvas.height] = size;
    const brush = canvas.getContext("2d");
    brush.setTransform(scale, 0, 0, scale, 0, 0);
    brush.clearRect(0, 0, width, height);
    brush.font = "700 11px system-ui, sans-serif";
    brush.textAlign = "center";
    brush.textBaseline = "middle";
    return brush;
  };

  /** Shows these dots, {look, term, x, y}, and no others. */
  const show = (placed) => {
    const brush = prepare(canvas, circle.stage.clientWidth, circle.stage.clientHeight);
    const style = getComputedStyle(canvas);
    for (const { look, term, x, y } of placed) {
      paint(brush, LOOKS[look], (name) => style.getPropertyValue(name === "--term" ? `--${raft.termClass(term)}` : name), x, y);
    }
  };

  const draw = (now) => {
    if (now - drawn >= FRAME_MS) {
      drawn = now;
      dots = dots.filter((dot) => now < dot.start + FLIGHT_MS);
      show(
        dots.flatMap(({ look, term, sender, recipient, start, reach }) => {
          const [from, to] = [circle.position(sender), circle.position(recipient)];
          if (now < start || !from || !to) return [];
          const way = (reach * (1 - Math.cos((Math.PI * (now - start)) / FLIGHT_MS))) / 2;
          return { look, term, x: from.x + (to.x - from.x) * way, y: from.y + (to.y - from.y) * way };
        }),
      );
    }
    isRunning = dots.length > 0;
    if (isRunning) requestAnimationFrame(draw);
  };

  const lookOf = ({ kind, is_refusal }) =>
    is_refusal ? "refusal" : (REQUESTS[kind] ?? (kind.endsWith("vote reply") ? "vote" : "reply"));

  /** The messages of a moment: one for each kind between two members, with the sum of their counts. */
  const sums = () => {
    const found = new Map();
    for (const message of cluster.traffic) {
      const key = [message.sender, message.recipient, message.kind, message.is_refusal].join();
      found.set(key, { ...message, count: message.count + (found.get(key)?.count ?? 0) });
    }
    return found.values();
  };

  /** The part of the way that a message goes. A lost one ends in the middle, where a cut connection has its mark. */
  const reachOf = ({ sender, recipient }) => {
    const [from, to] = [cluster.members.get(sender), cluster.members.get(recipient)];
    const isLost = from?.cut_from.includes(recipient) || to?.cut_from.includes(sender) || (to && to.state !== "up");
    return isLost ? 0.5 : 1;
  };

  raft.traffic = { show, lookOf };

  raft.on("moment", ({ flights }) => {
    drawLegend();
    for (const flight of flights ?? []) samples.get(lookOf(flight)).parentElement.hidden = false;
    if (flights || !circle.isMoving() || document.hidden) return;
    const now = performance.now();
    for (const message of sums()) {
      const { sender, recipient, kind } = message;
      const term = cluster.members.get(sender)?.term ?? 0;
      const count = Math.min(message.count, DOTS_OF_A_KIND_MAX);
      const reach = reachOf(message);
      samples.get(lookOf(message)).parentElement.hidden = false;
      for (let n = 0; n < count && dots.length < DOTS_MAX; n++) {
        const start = now + (REQUESTS[kind] ? 0 : FLIGHT_MS) + (n * BETWEEN_MOMENTS_MS) / count;
        dots.push({ look: lookOf(message), term, sender, recipient, start, reach });
      }
    }
    if (dots.length && !isRunning) {
      isRunning = true;
      requestAnimationFrame(draw);
    }
  });
  raft.on("reset", () => (dots = []));

  let legendColors = "";
  const isDark = matchMedia("(prefers-color-scheme: dark)");
  const drawLegend = () => {
    const term = raft.termClass(Math.max(0, ...[...cluster.members.values()].map((member) => member.term)));
    if (legendColors === `${term} ${isDark.matches} ${devicePixelRatio}`) return;
    legendColors = `${term} ${isDark.matches} ${devicePixelRatio}`;
    const style = getComputedStyle(canvas);
    const color = (name) => style.getPropertyValue(name === "--term" ? `--${term}` : name);
    for (const [look, sample] of samples) paint(prepare(sample, 20, 20), LOOKS[look], color, 10, 10);
  };
  const samples = new Map(Object.keys(LEGEND).map((look) => [look, element("canvas", { "aria-hidden": "true" })]));
  circle.legend.prepend(...Object.entries(LEGEND).map(([look, text]) => element("li", { hidden: RARE.includes(look) }, samples.get(look), text)));
  drawLegend();
  isDark.addEventListener("change", drawLegend);
})();
