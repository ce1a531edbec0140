// The last minutes: who led in which term, and when elections and faults happened.
"use strict";
(() => {
  const { element, cluster } = raft;
  const SPANS = [10, 20, 30, 60, 120, 300];
  const MARKS = { candidate: "?", crash: "▼", wipe: "▼", stop: "▼", start: "▲", pause: "‖", resume: "»", cut: "✂", heal: "↔" };
  const MEANINGS = { "?": "asks for a vote", "▼": "stops", "▲": "starts", "‖": "is paused", "»": "goes on", "✂": "is cut off", "↔": "is reached again" };
  const MARK_WIDTH = 16;
  const SHIFT_MAX = 3 * MARK_WIDTH; // a mark that has no room this close to its time is left out
  const LETTER_WIDTH = 8;
  const ENDS = new Set(["step down", "term", "crash", "wipe", "stop", "start"]);
  const rows = element("div", { class: "rows" });
  const axis = element("div", { class: "axis", "aria-hidden": "true" });
  const legend = element("ul", { class: "legend" });
  document.getElementById("timeline").append(element("h2", {}, "Who has led"), rows, axis, legend);

  let states = "";
  let drawn = -1; // the cluster's time; a second more hardly shows
  // member -> {member, term, to}: when the page last saw it lead. The event that began or ended its term may be missing.
  const lastLed = new Map();

  const leads = (member) => member.state !== "stopped" && member.state !== "unreachable" && member.role === "leader";

  /** The times in which a member has led: {member, term, from, to}, oldest first. */
  const leaderships = (start, now) => {
    const running = new Map();
    const done = [];
    const end = (member, time) => {
      if (running.has(member)) done.push({ ...running.get(member), to: time });
      running.delete(member);
    };
    for (const event of cluster.events) {
      if (event.kind === "leader") {
        end(event.member, event.time);
        running.set(event.member, { member: event.member, term: event.term, from: event.time });
      } else if (ENDS.has(event.kind)) end(event.member, event.time);
    }
    for (const member of cluster.members.values()) {
      if (leads(member) && !running.has(member.id)) running.set(member.id, { member: member.id, term: member.term, from: start });
      if (!leads(member) && running.has(member.id)) {
        const { term } = running.get(member.id);
        const seen = lastLed.get(member.id);
        const successor = cluster.events.find((event) => event.kind === "leader" && event.term > term);
        end(member.id, seen?.term === term ? seen.to : (successor?.time ?? now));
      }
    }
    for (const member of [...running.keys()]) end(member, now);
    for (const seen of lastLed.values()) {
      if (!done.some(({ member, term }) => member === seen.member && term === seen.term)) done.push({ ...seen, from: start });
    }
    return done.filter((span) => span.to > start);
  };

  /** Where a member's marks begin, from right to left: each at its time, or as little earlier as the later ones demand. */
  const placeMarks = (events, at, width) => {
    const marks = [];
    for (const event of events.toReversed()) {
      const wanted = at(event.time) - (event.kind === "candidate" ? MARK_WIDTH : MARK_WIDTH / 2); // before the term that it begins
      const left = Math.min(wanted, (marks.at(-1)?.left ?? width) - MARK_WIDTH);
      if (left >= 0 && wanted - left <= SHIFT_MAX) marks.push({ event, left });
    }
    return marks;
  };

  /** The first place between `from` and `to` at which no mark covers a text; undefined if there is none. */
  const placeLabel = (text, from, to, marks) => {
    const width = LETTER_WIDTH * text.length;
    const places = [from + 6, ...marks.map(({ left }) => left + MARK_WIDTH).toReversed()];
    return places.find((x) => x > from && x + width <= to && marks.every(({ left }) => left + MARK_WIDTH <= x || left >= x + width));
  };

  const drawLine = (line, spans, events, start, seconds) => {
    const width = line.clientWidth;
    const at = (time) => (Math.max(0, time - start) / seconds) * width;
    const marks = placeMarks(events, at, width);
    for (const { term, from, to } of spans) {
      const text = `term ${term}`;
      const left = placeLabel(text, at(from), at(to), marks);
      line.append(element("span", { class: `span ${raft.termClass(term)}`, title: text, style: { left: `${at(from)}px`, width: `${at(to) - at(from)}px` } }));
      if (left !== undefined) line.append(element("span", { class: "span-label", style: { left: `${left}px` } }, text));
    }
    for (const { event, left } of marks) {
      const look = raft.selection?.event === event.number ? "mark selected" : "mark";
      line.append(element("span", { class: look, style: { left: `${left}px` }, "data-event": event.number }, MARKS[event.kind]));
    }
  };

  const draw = () => {
    const now = cluster.time;
    drawn = now;
    const oldest = cluster.events[0]?.time ?? now;
    const seconds = SPANS.find((span) => span >= now - oldest) ?? SPANS.at(-1);
    const start = now - seconds;
    const ids = [...cluster.members.keys()].sort((a, b) => a - b);
    const lines = new Map(ids.map((id) => [id, element("div", { class: "line" })]));
    rows.replaceChildren(...ids.map((id) => element("div", { class: "row" }, element("span", { class: "label" }, `Node ${id}`), lines.get(id))));
    const spans = leaderships(start, now);
    const events = cluster.events.filter((event) => MARKS[event.kind] && event.time >= start);
    for (const [id, line] of lines) {
      drawLine(line, spans.filter(({ member }) => member === id), events.filter(({ member }) => member === id), start, seconds);
    }
    const shown = new Set([...lines.values()].flatMap((line) => [...line.querySelectorAll(".mark")].map((mark) => mark.textContent)));
    const explained = Object.entries(MEANINGS).filter(([mark]) => shown.has(mark));
    legend.replaceChildren(...explained.map(([mark, meaning]) => element("li", {}, element("span", {}, mark), meaning)));
    axis.replaceChildren(element("span", {}, seconds >= 60 ? `${seconds / 60} min ago` : `${seconds} s ago`), element("span", {}, "now"));
  };

  const eventOf = ({ target }) => cluster.events.find(({ number }) => number === Number(target.dataset.event));
  rows.addEventListener("pointerover", (hover) => {
    const event = eventOf(hover);
    if (event) hover.target.title = `${raft.describe(event)} (${raft.clock(event.time)})`;
  });
  rows.addEventListener("click", (click) => {
    const event = eventOf(click);
    if (event) raft.select({ event: event.number });
  });
  raft.on("event", () => (drawn = -1));
  raft.on("moment", () => {
    for (const member of cluster.members.values()) {
      if (leads(member)) lastLed.set(member.id, { member: member.id, term: member.term, to: cluster.time });
    }
    const now = [...cluster.members.values()].map((member) => `${member.id} ${member.state} ${member.role}`).join();
    if (now === states && drawn >= 0 && Math.abs(cluster.time - drawn) < 1) return;
    states = now;
    draw();
  });
  raft.on("reset", () => {
    lastLed.clear();
    draw();
  });
  raft.on("select", draw);
  new ResizeObserver(draw).observe(axis);
})();
