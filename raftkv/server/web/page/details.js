// What is known of the selected member.
"use strict";
(() => {
  const { element, cluster, setText } = raft;
  const place = document.getElementById("details");
  const seconds = (value) => (value === null || value === undefined ? "none" : `${Math.max(0, value).toFixed(2)} s`);

  const replication = (member) =>
    Object.entries(member.peers).map(([id, peer]) => [
      `Node ${id}`,
      `has entries up to ${peer.match}${peer.snapshot ? ", gets a snapshot" : ""}${peer.in_flight ? `, ${peer.in_flight} requests on their way` : ""}`,
    ]);

  const reads = ({ lease_duration, lease_reason }) =>
    lease_reason ? [["Reads", `${lease_duration ? "under its lease" : "confirmed by a majority"}, since ${lease_reason}`]] : [];

  const lease = (member) => ["Lease", member.lease_duration ? `${seconds(member.lease)} of ${seconds(member.lease_duration)}` : "none"];

  const election = (member) => (member.membership === "voter" ? [["Election in", `${seconds(member.election)}, unless it hears a leader`]] : []);

  const rows = (member) => [
    ["Address", member.address],
    ["State", member.error ? `${member.state}: ${member.error}` : member.state],
    ["Role", { voter: member.role, learner: "learner", none: `${member.role}, removed` }[member.membership]],
    ["Term", `${member.term}`],
    ["Voted for", member.voted_for ? `node ${member.voted_for}` : "nobody in this term"],
    ["Entries", member.log.last >= member.log.first ? `${member.log.first} to ${member.log.last}` : "none"],
    ["Committed", `${member.log.committed}`],
    ["Applied", `${member.log.applied}`],
    ...(member.keys ? [["Keys", member.keys.join(", ") || "none"]] : []),
    ["Snapshot", member.log.snapshot ? `up to entry ${member.log.snapshot}` : "none"],
    ...(member.role === "leader" ? [lease(member), ...reads(member), ...replication(member)] : election(member)),
  ];

  const draw = () => {
    const member = cluster.members.get(raft.selection?.member);
    if (!member) return place.replaceChildren();
    const facts = rows(member);
    if (place.dataset.shape !== `${member.id} ${facts.map(([name]) => name)}` || !place.firstChild) {
      place.dataset.shape = `${member.id} ${facts.map(([name]) => name)}`;
      place.replaceChildren(
        element(
          "div",
          { class: "heading" },
          element("h2", {}, `Node ${member.id}`),
          element("button", { type: "button", class: "plain", onclick: () => raft.select(null) }, "Close"),
        ),
        element("dl", {}, facts.map(([name]) => [element("dt", {}, name), element("dd")])),
      );
    }
    place.querySelectorAll("dd").forEach((value, n) => setText(value, facts[n][1]));
  };

  for (const kind of ["moment", "select", "reset"]) raft.on(kind, draw);
  raft.on("select", (selection) => selection?.member && place.scrollIntoView({ block: "nearest" }));
})();
