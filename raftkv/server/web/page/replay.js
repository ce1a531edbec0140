// Replays a run of the simulator (tests/harness/simulation/recording.py) with the controls of player.js.
"use strict";
(() => {
  const { element, recording } = raft;
  const SPEEDS = [0.01, 0.03, 0.1, 0.3, 1, 3, 10];
  const FILTERS = [
    ["clients", "What clients do", ["write", "read", "client"], false],
    ["faults", "What the simulator does", ["fault"], true],
  ];

  // ---- the recording -------------------------------------------------------------------------------------------------

  /** Applies a JSON merge patch (RFC 7386) to an object. What the patch leaves alone is shared with the result. */
  const merge = (old, patch) => {
    const made = { ...old };
    for (const [name, value] of Object.entries(patch)) {
      if (value === null) delete made[name];
      else if (typeof value !== "object" || Array.isArray(value)) made[name] = value;
      else made[name] = merge(Array.isArray(made[name]) || typeof made[name] !== "object" ? {} : made[name], value);
    }
    return made;
  };

  const events = [];
  let state = {};
  const steps = recording.steps.map(([time, lines, changes, happened, messages]) => {
    const known = events.length;
    for (const [member, kind, term, peer, details] of happened) {
      events.push({ number: events.length + 1, time, member, kind, term, peer, details });
    }
    state = merge(state, changes);
    const traffic = messages.map(([sender, recipient, kind, entries, isRefusal]) => ({ sender, recipient, kind, count: 1, entries, is_refusal: Boolean(isRefusal) }));
    return { time, lines, members: state, events: events.slice(known), traffic };
  });
  const trace = recording.trace.split("\n");
  const end = steps.at(-1).time;
  const violation = events.find((event) => event.kind === "violation");
  const contents = Object.fromEntries(Object.entries(recording.entries).map(([place, text]) => [place, text.slice(text.indexOf(": ") + 2)]));

  // ---- the controls --------------------------------------------------------------------------------------------------

  const hidden = new Set(FILTERS.flatMap(([, , kinds, isShown]) => (isShown ? [] : kinds)));
  const timeout = Math.min(...Object.values(steps.at(-1).members).map(({ member }) => member.election_timeout));

  const membersAt = (step, time) =>
    Object.values(step.members).map(({ member }) => ({
      ...member,
      lease: member.lease === undefined ? null : Math.max(0, member.lease - time),
      lease_wait: Math.max(0, member.lease_wait - time),
      election: member.election === undefined ? null : Math.max(0, member.election - time),
      entries: contents,
    }));

  const player = raft.makePlayer({
    steps,
    speeds: SPEEDS,
    speed: SPEEDS.filter((value) => value <= timeout / 2).at(-1) ?? SPEEDS[0],
    momentOf: (step, time) => ({ run: `${recording.seed}`, members: membersAt(step, time) }),
    placeOf: (time, number) => `${recording.is_untimed ? "Step" : `${time.toFixed(6)} s, step`} ${number + 1} of ${steps.length}`,
    isShown: (event) => !hidden.has(event.kind),
  });
  const { go, goToEvent } = player;
  const search = element("input", { type: "search", placeholder: "Find in the trace", "aria-label": "Find in the trace" });

  /** Goes to the next step with this text in its lines, from the present one on and then from the beginning. */
  const find = (submit) => {
    submit.preventDefault();
    const wanted = search.value;
    if (!wanted) return;
    const start = steps[player.step()].lines;
    const order = [...trace.keys()];
    const line = [...order.slice(start), ...order.slice(0, start)].find((n) => trace[n].includes(wanted));
    search.setCustomValidity(line === undefined ? "Not in the trace" : "");
    search.reportValidity();
    if (line !== undefined) go(steps.findIndex((step) => step.lines > line));
  };

  /** The whole run: who led when, and the faults. */
  const overview = () => {
    const at = (moment) => `${(moment / end) * 100}%`;
    const leaders = events.filter((event) => event.kind === "leader");
    const ends = new Set(["step down", "crash", "leader"]);
    const spans = leaders.map((event) => {
      const last = events.find((later) => later.number > event.number && ends.has(later.kind) && (later.kind === "leader" || later.member === event.member));
      const width = `${(((last?.time ?? end) - event.time) / end) * 100}%`;
      return element("span", { class: `span ${raft.termClass(event.term)}`, style: { left: at(event.time), width }, title: raft.describe(event) });
    });
    const marks = events
      .filter(({ kind }) => kind === "fault" || kind === "violation")
      .map((event) => element("span", { class: `tick ${event.kind}`, style: { left: at(event.time) }, title: raft.describe(event) }));
    return element("div", { class: "overview", "aria-hidden": "true" }, spans, marks);
  };

  const filters = FILTERS.map(([name, text, kinds, isShown]) => {
    const box = element("input", { type: "checkbox", name, checked: isShown });
    box.addEventListener("change", () => {
      for (const kind of kinds) box.checked ? hidden.delete(kind) : hidden.add(kind);
      player.refresh();
    });
    return element("label", {}, box, " ", text);
  });

  document.getElementById("replay").append(
    element("details", {}, element("summary", {}, recording.title ?? `Seed ${recording.seed}`), element("p", {}, recording.plan)),
    violation
      ? element("p", { class: "violation" }, `${violation.details.text} ${recording.rule ?? ""} `, element("button", { type: "button", onclick: () => goToEvent(violation) }, "Go to the violation"))
      : "",
    recording.notes ? element("p", { class: "notes" }, recording.notes) : "",
    element("div", { class: "scrubber" }, player.label, element("div", { class: "track" }, overview(), player.slider)),
    player.bar,
    element("form", { class: "bar", onsubmit: find }, filters, search),
  );

  // ---- the start -----------------------------------------------------------------------------------------------------

  /** The scripts that come later use this to look into the recording. */
  raft.replay = { steps, trace, go, step: player.step };

  if (recording.is_untimed) for (const ring of document.querySelectorAll(".legend .ring")) ring.parentElement.remove();
  if (violation) goToEvent(violation);
  else go(0);
})();
