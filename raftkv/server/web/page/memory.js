// Shows what a replay knows beyond the usual page: the trace around the present step, and the selected member's memory.
"use strict";
(() => {
  const { element, replay, recording, setText } = raft;
  const LINES_BEFORE = 14;
  const LINES_AFTER = 6;
  const ENTRIES_SHOWN = 20;

  const lines = element("pre", { tabindex: 0 });
  const heading = element("h2");
  const memory = element("pre", { tabindex: 0 });
  const change = (direction) => () => replay.go(otherChange(direction));
  const buttons = element(
    "p",
    { class: "bar" },
    element("button", { type: "button", onclick: change(-1) }, "‹ Its previous change"),
    element("button", { type: "button", onclick: change(1) }, "Its next change ›"),
  );
  document.querySelector("main").append(
    element(
      "section",
      { id: "memory", "aria-label": "Trace and memory" },
      element("div", {}, element("h2", {}, "Trace"), lines),
      element("div", {}, heading, buttons, memory),
    ),
  );

  let shownMember = 0; // the last one that was selected, by itself or by an event
  const recordAt = (step) => replay.steps[step]?.members[shownMember];

  /** The next step in this direction after which the member has something else in its memory. */
  const otherChange = (direction) => {
    for (let step = replay.step() + direction; replay.steps[step]; step += direction) {
      if (recordAt(step) !== recordAt(step - 1)) return step;
    }
    return replay.step();
  };

  const isObject = (value) => value !== null && typeof value === "object" && !Array.isArray(value);

  /** All values in an object, in their order: [path, text]. Of an object within it, the text is its class. */
  const values = (object, path = []) =>
    Object.entries(object).flatMap(([name, value]) => {
      const place = [...path, name];
      if (name === "class") return [];
      if (isObject(value)) return [[place, value.class ?? ""], ...values(value, place)];
      return [[place, typeof value === "string" ? value : JSON.stringify(value)]];
    });

  const partsOf = (record) => ({ algorithm: record?.algorithm ?? {}, "state machine": record?.["state machine"] ?? {} });

  const describeMemory = (now, before) => {
    const [known, found] = [before, now].map((record) => new Map(values(partsOf(record)).map(([path, text]) => [path.join(" › "), text])));
    const names = new Set([...known.keys(), ...found.keys()]);
    const changes = [...names].filter((name) => known.get(name) !== found.get(name));
    const changed = changes.map((name) => [`  ${name}: ${known.get(name) ?? "–"} → ${found.get(name) ?? "–"}`, true]);
    const whole = values(partsOf(now)).map(([path, text]) => [`${"  ".repeat(path.length - 1)}${path.at(-1)}: ${text}`, changes.includes(path.join(" › "))]);
    return [changed, whole];
  };

  const describeLog = ({ log }) => {
    const termOf = (index) => log.terms.filter(([, first]) => first <= index).at(-1)?.[0];
    const found = [];
    for (let index = Math.max(log.first, log.last - ENTRIES_SHOWN + 1); index <= log.last; index++) {
      const state = index <= log.applied ? "applied  " : index <= log.committed ? "committed" : "         ";
      found.push([`  ${state} ${recording.entries[`${index}/${termOf(index)}`] ?? `${index} of term ${termOf(index)}`}`, false]);
    }
    return [["the end of the log:", false], ...found];
  };

  const drawLines = (place, rows) =>
    place.replaceChildren(...rows.map(([text, isMarked]) => element(isMarked ? "mark" : "span", {}, `${text}\n`)));

  const drawMemory = () => {
    const step = replay.step();
    const record = recordAt(step);
    buttons.hidden = !record;
    setText(heading, record ? `Memory of node ${record.member.id}` : "Memory");
    if (!record) return memory.replaceChildren("Choose a node to see all that it has in its memory.");
    let last = step;
    while (last > 0 && recordAt(last - 1) === record) last--;
    const before = recordAt(last - 1);
    const [changed, whole] = describeMemory(record, before);
    const title = before ? `its last change, at ${replay.steps[last].time.toFixed(6)} s:` : "";
    drawLines(memory, [...(before ? [[title, false], ...changed, ["", false]] : []), ...whole, ["", false], ...describeLog(record.member)]);
  };

  const drawTrace = () => {
    const step = replay.step();
    const [from, to] = [replay.steps[step - 1]?.lines ?? 0, replay.steps[step].lines];
    const rows = (first, end, isMarked) => replay.trace.slice(Math.max(0, first), end).map((text) => [text, isMarked]);
    const present = from === to ? [[`${replay.steps[step].time.toFixed(6).padStart(11)}  (a step without a line)`, true]] : rows(from, to, true);
    drawLines(lines, [...rows(from - LINES_BEFORE, from, false), ...present, ...rows(to, to + LINES_AFTER, false)]);
  };

  let isDue = false;
  const draw = () => {
    if (isDue) return;
    isDue = true;
    requestAnimationFrame(() => {
      isDue = false;
      drawTrace();
      drawMemory();
    });
  };
  raft.on("moment", draw);
  raft.on("select", (selection) => {
    const event = raft.cluster.events.find(({ number }) => number === selection?.event);
    shownMember = selection?.member || event?.member || shownMember;
    draw();
  });
  draw();
})();
