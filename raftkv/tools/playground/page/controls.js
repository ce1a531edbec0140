// What the reader can do to the cluster: read and write keys, stop nodes, cut the network, and decide on elections.
// The page shows these controls only outside of lessons.
"use strict";
(() => {
  const { element, setText, redraw, button } = raft;
  const place = document.getElementById("controls");
  const REQUESTS_SHOWN = 4;
  /** The entries that no client has written (`label_of` in labels.py). */
  const OWN_ENTRIES = { "no-op": "a new leader's empty entry", members: "who may vote" };
  const PRE_CANDIDATE = ["pre-candidate", "asks whether it could win (a pre-vote), before it begins a term"];

  // ---- reading and writing ----

  const node = element("select", { id: "request-node" });
  const key = element("input", { id: "request-key", value: "pet", required: true, autocomplete: "off", spellcheck: "false" });
  const value = element("input", { id: "request-value", value: "owl", autocomplete: "off", spellcheck: "false" });
  const requests = element("ol", { class: "requests" });
  const responses = element("section", { id: "client", "aria-label": "Client" }, element("h2", {}, "Client"));
  let isNodeChosen = false;
  node.addEventListener("change", () => (isNodeChosen = true));
  const client = element(
    "form",
    {
      class: "client",
      onsubmit: (event) => {
        event.preventDefault();
        raft.act({ do: "write", node: Number(node.value), key: key.value, value: value.value });
      },
    },
    element("label", { for: "request-node" }, "Node"),
    element("label", { for: "request-key" }, "Key"),
    element("label", { for: "request-value" }, "Value"),
    node,
    key,
    value,
    element(
      "div",
      { class: "buttons" },
      element("button", { type: "submit" }, "Write"),
      button("Read", () => ({ do: "read", node: Number(node.value), key: key.value })),
    ),
  );

  const drawRequests = (list) => {
    const rows = list.slice(0, REQUESTS_SHOWN).map((request) => {
      const { kind, state } = request;
      const isRead = kind === "read";
      const what = kind === "write" ? `write ${request.key}=${request.value}` : `${kind} ${request.key}`;
      const response = isRead && state === "done" && request.value !== null ? request.value : request.response;
      return { number: request.number, state, text: `To node ${request.node}: ${what}`, response };
    });
    responses.classList.toggle("idle", rows.length === 0);
    redraw(requests, rows, () =>
      rows.map((row) => element("li", { class: row.state }, row.text, element("span", { class: "response" }, row.response))),
    );
  };

  // ---- the nodes ----

  const rows = new Map();
  const table = element("div", { class: "nodes" });
  const makeRow = (id) => {
    const chosen = element("input", { type: "checkbox", "aria-label": `Node ${id}, to be cut off` });
    const run = button("", () => ({ do: row.isStopped ? "start" : "kill", node: id }));
    const pause = button("", () => ({ do: row.isPaused ? "resume" : "pause", node: id }));
    const expire = button("Time out", () => ({ do: "expire", node: id }), { title: "Let its election timer run out now" });
    const [snapshot, wipe, remove] = Object.entries({ snapshot: "Snapshot", wipe: "Wipe disk", remove: "Remove" }).map(([name, text]) => button(text, { do: name, node: id }));
    const row = { chosen, run, pause, expire, snapshot, remove, option: element("option", { value: id }, id) };
    row.item = element("div", { role: "group", "aria-label": `Node ${id}` }, element("label", {}, chosen, `Node ${id}`), run, pause, expire, snapshot, wipe, remove);
    return row;
  };

  const drawNodes = (members) => {
    for (const [id, row] of rows) {
      if (members.some((member) => member.id === id)) continue;
      row.item.remove();
      row.option.remove();
      rows.delete(id);
    }
    for (const { id } of members) {
      if (rows.has(id)) continue;
      rows.set(id, makeRow(id));
      table.append(rows.get(id).item);
      node.append(rows.get(id).option);
    }
    for (const member of members) {
      const row = rows.get(member.id);
      row.isStopped = member.state === "stopped";
      row.isPaused = member.state === "paused";
      setText(row.run, row.isStopped ? "Start" : "Kill");
      setText(row.pause, row.isPaused ? "Resume" : "Pause");
      row.pause.disabled = row.isStopped;
      row.expire.disabled = row.isStopped || row.isPaused || member.role === "leader";
      row.snapshot.disabled = row.isStopped || row.isPaused;
      row.remove.disabled = member.membership === "none";
    }
    const leader = raft.leader(members);
    if (leader && !isNodeChosen && document.activeElement !== node) node.value = leader.id;
  };

  // ---- the network and elections ----

  const chosen = () => [...rows].filter(([, row]) => row.chosen.checked).map(([id]) => id);
  const network = element(
    "div",
    { class: "buttons" },
    button("Cut off ticked nodes", () => ({ do: "cut", nodes: chosen() })),
    button("Heal the network", { do: "heal" }),
    button("Repair everything", { do: "restore" }),
    button("Add a node", { do: "add" }),
  );
  const option = (text) =>
    element("input", { type: "checkbox", onchange: () => raft.act({ do: "set_elections", timers: timers.checked, ask_first: asks.checked }), "aria-label": text });
  const timers = option("Election timers run");
  const asks = option("Ask for pre-votes before an election");
  const elections = element(
    "div",
    { class: "elections" },
    element("label", {}, timers, "Election timers run"),
    element("label", {}, asks, "Ask for pre-votes before an election"),
    element("p", { class: "hint" }, `A ${PRE_CANDIDATE.join(" ")}.`),
  );
  const glossary = element("ul", { class: "legend" });
  const starved = element("p", { class: "starved" });
  document.getElementById("logs").append(glossary, starved);

  responses.append(client, requests);
  document.getElementById("replay").after(responses, place);
  place.append(element("h2", {}, "Break it"), table, network, elections);

  let shownCluster = 0;
  const forgetChoices = () => {
    for (const row of rows.values()) row.chosen.checked = false;
    isNodeChosen = false;
  };

  raft.on("received", (moment) => {
    const { has_timers, asks_first, requests: list, cluster } = moment.playground;
    if (cluster !== shownCluster) forgetChoices();
    shownCluster = cluster;
    drawNodes(moment.members);
    drawRequests(list);
    [timers.checked, asks.checked] = [has_timers, asks_first];
  });
  raft.on("moment", ({ playground: { starved: ids } }) => {
    const contents = [...document.querySelectorAll("#logs .content")].map((cell) => cell.textContent);
    const used = Object.entries(OWN_ENTRIES).filter(([label]) => contents.includes(label));
    if ([...raft.cluster.members.values()].some(({ state, role }) => state === "up" && role === PRE_CANDIDATE[0])) used.push(PRE_CANDIDATE);
    redraw(glossary, used, () => used.map(([label, meaning]) => element("li", {}, `${label}: ${meaning}`)));
    const whom = ids.length === rows.size ? "all others" : raft.nameNodes(ids);
    setText(starved, ids.length ? `The network loses the leader's new entries on their way to ${whom}.` : "");
  });
})();
