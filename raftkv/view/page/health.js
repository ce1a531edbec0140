// What the command DOCTOR finds. The node makes the checks (raftkv/doctor).
"use strict";
(() => {
  const { element, setText, redraw } = raft;
  const INTERVAL_MS = 3000;
  const TIMEOUT_MS = 15_000;
  const place = document.getElementById("health");
  const summary = element("span", { class: "scale" });
  const findings = element("ul", { class: "findings" });
  place.append(element("h2", {}, "Doctor", " ", summary), findings);
  place.hidden = true;
  let askedAt = -Infinity;
  let isAsking = false;

  const drawFinding = ({ level, problem, mend }) =>
    element("li", { class: level }, element("p", {}, element("strong", {}, `${level}:`), " ", problem), element("p", { class: "mend" }, mend));

  const draw = (report) => {
    setText(summary, report.summary);
    redraw(findings, report.findings, () => (report.findings?.length === 0 ? [element("li", { class: "well" }, "All is well.")] : (report.findings ?? []).map(drawFinding)));
  };

  const ask = async () => {
    isAsking = true;
    try {
      const answer = await raft.fetch("doctor.json", { signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (!answer.ok) throw new Error(`status ${answer.status}`);
      draw(await answer.json());
    } catch (error) {
      draw({ summary: `has no answer (${error.message})` });
    }
    [isAsking, askedAt] = [false, performance.now()];
  };

  // Moments arrive only while the page can be seen, and its user may see the cluster.
  raft.on("received", () => {
    if (place.hidden) draw({ summary: "examines the members …" });
    place.hidden = false;
    if (!isAsking && performance.now() - askedAt > INTERVAL_MS) ask();
  });
  raft.on("logout", () => ([place.hidden, askedAt] = [true, -Infinity]));
})();
