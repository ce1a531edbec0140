// Says in words who leads. A screen reader announces it when it changes.
"use strict";
(() => {
  const { cluster, setText } = raft;
  const headline = document.getElementById("headline");
  const summary = document.getElementById("summary");
  const LEVELS = { critical: "critical finding", warning: "warning" };
  let troubles = []; // DOCTOR's findings, counted: "3 warnings"
  let isLost = false;

  const headlineText = (members, leader) => {
    const rival = members.find((member) => member !== leader && member.state === "up" && member.role === "leader" && member.term === leader.term);
    if (rival) return `Nodes ${leader.id} and ${rival.id} both lead in term ${leader.term}`;
    if (leader) return `Node ${leader.id} leads in term ${leader.term}`;
    const candidates = members.filter((member) => member.state === "up" && member.role === "candidate");
    const term = Math.max(...candidates.map((member) => member.term));
    const ids = candidates.filter((member) => member.term === term).map((member) => member.id);
    if (ids.length === 1) return `Node ${ids[0]} asks for votes in term ${term}`;
    if (ids.length) return `Nodes ${ids.slice(0, -1).join(", ")} and ${ids.at(-1)} ask for votes in term ${term}`;
    return "No node leads";
  };

  const summaryText = (nodes, leader) => {
    if (isLost) return "the present state is unknown";
    const members = nodes.filter((node) => node.membership !== "none");
    const down = members.filter((member) => member.state !== "up");
    const parts = [`${members.length} ${members.length === 1 ? "member" : "members"}`];
    if (down.length) parts.push(down.map((member) => `node ${member.id} ${member.state}`).join(", "));
    else if (!troubles.length) parts.push("all up");
    if (leader && !leader.serving) parts.push("the leader does not serve yet");
    return [...parts, ...troubles].join(" · ");
  };

  const draw = () => {
    const members = [...cluster.members.values()];
    const leader = raft.leader();
    setText(headline, members.length ? headlineText(members, leader) : "Waiting for the cluster");
    setText(summary, members.length ? summaryText(members, leader) : "");
    summary.classList.toggle("troubled", troubles.length > 0);
  };
  raft.on("moment", () => {
    isLost = false;
    draw();
  });
  raft.on("lost", () => {
    isLost = true;
    draw();
  });
  raft.on("findings", (findings) => {
    troubles = Object.entries(LEVELS).flatMap(([level, noun]) => {
      const count = findings.filter((finding) => finding.level === level).length;
      return count ? `${count} ${noun}${count === 1 ? "" : "s"}` : [];
    });
    if (cluster.members.size) draw();
  });
  raft.on("logout", () => {
    setText(headline, "Log in");
    setText(summary, "");
  });
})();
