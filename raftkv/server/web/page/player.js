// Moves the page back and forth in time: by steps, by events, or at a speed. It plays a run of the simulator
// (replay.js).
"use strict";
(() => {
  const { element, setText } = raft;
  const FRAME_MS = 100;
  const EVENTS_BEFORE_MAX = 500; // so many are shown after a jump

  /**
   * `steps` are {time, events, traffic}, oldest first. `momentOf(step, time)` returns the rest of the ObservedCluster at that
   * step or a little later. `placeOf(time, number)` describes the place in words. `isShown(event)` filters the events.
   */
  raft.makePlayer = ({ steps, momentOf, placeOf, speeds, speed, isShown }) => {
    let current = -1; // the last step that has happened
    let time = 0;
    let timer = 0;
    let chosen = null; // the event of the current step to which the reader has gone

    const eventsOf = (from, to) => steps.slice(from, to + 1).flatMap((step) => step.events).filter(isShown);
    const stepOf = (event) => steps.findIndex((step) => step.events.includes(event));

    /** Shows the cluster after a step, at that time or a little later. */
    const show = (step, at = steps[step].time, isJump = current < 0 || step < current) => {
      const events = eventsOf(isJump ? 0 : current + 1, step);
      const isFar = isJump || events.length > EVENTS_BEFORE_MAX;
      if (isFar) raft.reset();
      const traffic = steps.slice(isFar || !timer ? step : current + 1, step + 1).flatMap((each) => each.traffic);
      if (step !== current) chosen = null;
      [current, time] = [step, at];
      raft.accept({ ...momentOf(steps[step], time), time, events: events.slice(-EVENTS_BEFORE_MAX), traffic });
      drawPlace();
    };

    const go = (step) => {
      pause();
      if (steps.length) show(Math.max(0, Math.min(steps.length - 1, step)));
    };

    const goToEvent = (event) => {
      if (!event) return;
      go(stepOf(event));
      chosen = event;
      drawPlace();
      raft.select({ event: event.number });
    };

    /** The next event in this direction that is shown. */
    const eventFrom = (direction) => {
      const events = eventsOf(0, steps.length);
      const passed = eventsOf(0, current).length;
      return events.includes(chosen) ? events[events.indexOf(chosen) + direction] : events[direction > 0 ? passed : passed - 1];
    };

    /** The last step up to this time. */
    const stepAt = (moment) => Math.max(0, steps.findLastIndex((step) => step.time <= moment));

    // ---- playing -----------------------------------------------------------------------------------------------------

    const pause = () => {
      clearInterval(timer);
      [timer, raft.speed] = [0, 0];
      drawPlace();
    };

    const play = () => {
      if (current === steps.length - 1) show(0);
      let last = performance.now();
      raft.speed = speed;
      timer = setInterval(() => {
        const [now, end] = [performance.now(), steps.at(-1).time];
        const next = Math.min(end, time + ((now - last) / 1000) * speed);
        last = now;
        const step = Math.max(current, stepAt(next));
        show(step, next);
        if (next === end) pause();
      }, FRAME_MS);
      drawPlace();
    };

    // ---- the controls ------------------------------------------------------------------------------------------------

    const button = (text, label, onclick) => element("button", { type: "button", "aria-label": label, title: label, onclick }, text);
    const playButton = element("button", { type: "button", class: "play", onclick: () => (timer ? pause() : play()) });
    const slider = element("input", { type: "range", id: "time", step: "any" });
    const place = element("output", { "aria-live": "off" });
    const choice = element("select", { "aria-label": "Speed" }, speeds.map((value) => element("option", { value }, `${value} ${raft.recording?.is_untimed ? "steps/s" : "× real time"}`)));
    choice.value = speed;

    const drawPlace = () => {
      setText(playButton, timer ? "Freeze" : "Play");
      if (current < 0) return;
      [slider.min, slider.max, slider.value] = [steps[0].time, steps.at(-1).time, time];
      const words = placeOf(time, current);
      slider.setAttribute("aria-valuetext", words);
      setText(place, words);
    };

    slider.addEventListener("input", () => go(stepAt(Number(slider.value))));
    slider.addEventListener("keydown", (press) => {
      const moves = {
        ArrowLeft: () => go(current - 1),
        ArrowRight: () => go(current + 1),
        PageUp: () => goToEvent(eventFrom(-1)),
        PageDown: () => goToEvent(eventFrom(1)),
        Home: () => go(0),
        End: () => go(steps.length - 1),
      };
      if (!moves[press.key]) return;
      press.preventDefault();
      moves[press.key]();
    });
    choice.addEventListener("change", () => {
      speed = Number(choice.value);
      if (timer) raft.speed = speed;
    });

    raft.on("select", (selection) => {
      const event = selection?.event && eventsOf(0, steps.length).find(({ number }) => number === selection.event);
      if (!event) return;
      const isElsewhere = stepOf(event) !== current;
      if (isElsewhere) go(stepOf(event));
      chosen = event;
      if (isElsewhere) raft.select(selection); // the list of events is a new one after a jump back
    });

    return {
      slider,
      label: element("label", { for: "time" }, "Time in the run"),
      bar: element(
        "div",
        { class: "bar" },
        button("« Event", "Previous event", () => goToEvent(eventFrom(-1))),
        button("‹ Step", "Previous step", () => go(current - 1)),
        playButton,
        button("Step ›", "Next step", () => go(current + 1)),
        button("Event »", "Next event", () => goToEvent(eventFrom(1))),
        choice,
        place,
      ),
      go,
      goToEvent,
      step: () => current,

      /** Shows the current step anew, after `isShown` has changed. */
      refresh: () => show(current, time, true),
    };
  };
})();
