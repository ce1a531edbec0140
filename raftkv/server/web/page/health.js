// What the command DOCTOR finds. The node makes the checks (raftkv/tools/doctor).
"use strict";
(() => {
  const { element, setText, redraw } = raft;
  const INTERVAL_MS = 3000;
  const TIMEOUT_MS = 15_000;
  const place = document.getElementById("health");
  const summary = element("span", { class: "scale" });
  const findings = element("ul", { class: "findings" });
  // All users share the node's report, so it has no findings that depend on the right to read keys.
  const scope = element("p", { class: "scale" }, "These checks leave out queues, locks, schedules and clients. The command DOCTOR includes them.");
  place.append(element("h2", {}, "Doctor", " ", summary), findings, scope);
  place.hidden = true;
  let askedAt = -Infinity;
  let isAsking = false;

  /** Findings that have the same level and advice, such as those about two stopped members, are shown together. */
  const groupByAdvice = (all) => {
    const groups = new Map();
    for (const finding of all) {
      const key = JSON.stringify([finding.level, finding.mend]);
      groups.set(key, [...(groups.get(key) ?? []), finding]);
    }
    return [...groups.values()];
  };

  const drawProblem = ({ level, name, problem, members }) => [
    element("p", {}, element("strong", {}, `${level}:`), " ", problem),
    name === "wiped" && element("label", { class: "repair", "data-member": members[0], hidden: true }, element("progress"), element("span")),
  ];

  const drawGroup = (group) => element("li", { class: group[0].level }, ...group.flatMap(drawProblem), element("p", { class: "mend" }, group[0].mend));

  /** How much of the leader's log a member without its data has got back. Moments are more frequent than findings. */
  const drawRepairs = () => {
    const leader = raft.leader();
    for (const repair of findings.querySelectorAll(".repair")) {
      const member = raft.cluster.members.get(Number(repair.dataset.member));
      repair.hidden = !leader || !member;
      if (repair.hidden) continue;
      const [bar, words] = repair.children;
      [bar.max, bar.value] = [leader.log.last, member.log.last];
      const isSnapshot = leader.peers[member.id]?.snapshot;
      if (isSnapshot) bar.removeAttribute("value");
      setText(words, isSnapshot ? "gets the leader's snapshot" : `has ${member.log.last.toLocaleString()} of ${leader.log.last.toLocaleString()} entries`);
    }
  };

  const draw = (report) => {
    setText(summary, report.summary);
    raft.diagnose(report.findings ?? []);
    redraw(findings, report.findings, () => (report.findings?.length === 0 ? [element("li", { class: "well" }, "All is well with the members.")] : groupByAdvice(report.findings ?? []).map(drawGroup)));
  };

  const ask = async () => {
    isAsking = true;
    try {
      const response = await raft.fetch("doctor.json", { signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (!response.ok) throw new Error(`status ${response.status}`);
      draw(await response.json());
    } catch (error) {
      draw({ summary: `has no response (${raft.reasonOf(error)})` });
    }
    [isAsking, askedAt] = [false, performance.now()];
  };

  // Moments arrive only while the page can be seen, and its user may see the cluster.
  raft.on("received", () => {
    if (place.hidden) draw({ summary: "examines the members …" });
    place.hidden = false;
    if (!isAsking && performance.now() - askedAt > INTERVAL_MS) ask();
  });
  raft.on("lost", () => {
    draw({ summary: "has no response from this node" });
    askedAt = -Infinity;
  });
  raft.on("moment", drawRepairs);
  raft.on("logout", () => ([place.hidden, askedAt] = [true, -Infinity]));
})();
