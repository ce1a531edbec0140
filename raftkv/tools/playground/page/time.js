// The controls of virtual time: freeze it, go message by message, go back, and share the run up to this moment.
"use strict";
(() => {
  const { element, setText, button } = raft;
  const PERCENTS = [10, 30, 100, 300];
  const KEY_STEPS_MS = { ArrowLeft: -250, ArrowRight: 250 };
  let isFrozen = false;
  let isDragged = false;
  let isSeeking = false;

  const freeze = button("Freeze", () => ({ do: isFrozen ? "play" : "freeze" }), { class: "play" });
  const next = button("Next message", { do: "next" }, { title: "Go on until a message is sent or arrives" });
  const speed = element(
    "select",
    { "aria-label": "Speed", onchange: () => raft.act({ do: "speed", percent: Number(speed.value) }) },
    PERCENTS.map((value) => element("option", { value }, `${value / 100} × speed`)),
  );

  /** Goes to the slider's time. A held key moves the slider faster than the session replays, so times are skipped. */
  const seek = async () => {
    if (isSeeking) return;
    isSeeking = true;
    let time;
    while (time !== slider.valueAsNumber) {
      time = slider.valueAsNumber;
      await raft.act({ do: "seek", time_ms: time });
    }
    isSeeking = false;
  };
  const slider = element("input", {
    type: "range",
    "aria-label": "Go back in time",
    title: "Go back in time",
    onpointerdown: () => (isDragged = true),
    onchange: seek,
    onkeydown: (press) => {
      if (!KEY_STEPS_MS[press.key]) return;
      press.preventDefault();
      slider.valueAsNumber += KEY_STEPS_MS[press.key];
      seek();
    },
  });
  for (const kind of ["pointerup", "pointercancel"]) addEventListener(kind, () => (isDragged = false));
  const clock = element("output", { "aria-live": "off" });
  const link = element("input", { id: "link", readonly: true, onfocus: () => link.select() });
  const shared = element("label", { hidden: true }, "Copy this link. It replays the run up to this moment.", link);
  const share = element("button", { type: "button", onclick: () => raft.act({ do: "share" }).then(() => link.focus()) }, "Share");

  const place = document.getElementById("replay");
  place.setAttribute("aria-label", "Time");
  place.append(element("div", { class: "bar" }, freeze, next, speed, element("div", { class: "track" }, slider), clock, share), shared);
  document.getElementById("logs").after(place);

  raft.on("received", ({ time, playground, lesson }) => {
    isFrozen = playground.is_frozen;
    setText(freeze, isFrozen ? "Play" : "Freeze");
    freeze.disabled = playground.is_held;
    next.disabled = playground.is_held && lesson.state !== "ready";
    setText(clock, `${time.toFixed(2)} s`);
    if (document.activeElement !== speed) speed.value = playground.percent;
    if (!isDragged && !isSeeking) {
      [slider.min, slider.max] = playground.span_ms;
      // During a replay, the slider stays at its destination.
      if (!(isFrozen && playground.is_replaying)) slider.value = Math.round(time * 1000);
    }
    slider.setAttribute("aria-valuetext", raft.clock(time));
    shared.hidden = !playground.link;
    if (link.value !== raft.linkTo(playground.link)) link.value = raft.linkTo(playground.link);
  });
})();
