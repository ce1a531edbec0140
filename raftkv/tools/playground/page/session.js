// Asks the session (raftkv/tools/playground/session.py) for moments, and sends it the reader's actions and links.
"use strict";
(() => {
  const { element, setText } = raft;
  const INTERVAL_MS = 100;
  const STILL_INTERVAL_MS = 500;
  const LINK = "#run=";
  const notice = document.getElementById("notice");
  const problem = element("p", { class: "problem", role: "alert" });
  document.querySelector("header").append(problem);
  let known = {};
  let timer = 0;
  let session = null;
  let waitingActions = 0;

  /** Calls go one after the other, so that no moment is shown after a later one. */
  let queue = raft.connect().then(
    (connected) => (session = connected),
    (error) => setText(notice, `The playground could not be loaded (${error.message}). Check the connection and reload the page, or try a newer browser.`),
  );
  const enqueue = (call) => (queue = queue.then(() => session && call()).catch((error) => setText(notice, session.explain(error))));

  const show = (moment) => {
    const { is_frozen, is_replaying, is_free, rate } = moment.playground;
    const after = moment.events.at(-1)?.number ?? (moment.run === known.run ? known.after : 0);
    if (moment.run !== known.run) raft.select(null);
    known = { run: moment.run, after, since: moment.time };
    raft.speed = is_replaying ? 0 : rate;
    document.body.dataset.mode = moment.lesson ? "lesson" : is_free || is_frozen ? "free" : "home";
    raft.receive(moment);
    setText(notice, is_replaying ? "Replaying the run …" : moment.playground.notice);
  };

  const refresh = async () => {
    let wait = STILL_INTERVAL_MS;
    try {
      const moment = await session.view(known);
      if (!waitingActions) show(moment); // else it would undo a tick that the reader has just set
      wait = moment.playground.is_replaying ? 0 : raft.speed ? INTERVAL_MS : wait;
    } finally {
      clearTimeout(timer);
      timer = setTimeout(poll, wait);
    }
  };
  const poll = () => document.hidden || enqueue(refresh);

  /** Like `raft.act`, but asks for the actions only when the session is connected. */
  const carryOut = (chooseActions) => {
    waitingActions++;
    return enqueue(async () => {
      waitingActions--;
      problem.replaceChildren();
      for (const action of chooseActions()) {
        const { error } = await session.act(action);
        if (!error) continue;
        const close = element("button", { type: "button", class: "plain", onclick: () => problem.replaceChildren() }, "Close");
        problem.append(`${error[0].toUpperCase()}${error.slice(1)}. `, close);
        break;
      }
      await refresh();
    });
  };

  /** Carries out actions, up to the first that is not possible, and shows their effect. */
  raft.act = (...actions) => carryOut(() => actions);

  /** `actions` is an action, a list of them, or a function that returns either. */
  raft.button = (text, actions, attributes = {}) =>
    element("button", { type: "button", onclick: () => raft.act(...[typeof actions === "function" ? actions() : actions].flat()), ...attributes }, text);

  raft.linkTo = (run) => `${location.origin}${location.pathname}${LINK}${run}`;

  /** Returns the action that opens the link in this address; null if it has none. */
  const takeLink = (address) => {
    const { hash } = new URL(address);
    if (!hash.startsWith(LINK)) return null;
    // A server's session outlives a reload, which must not open the link again. The static page keeps its address up to date itself.
    if (!raft.data.downloads) history.replaceState(null, "", location.pathname);
    // One character too many is enough for the session to refuse it.
    return { do: "open", link: hash.slice(LINK.length, LINK.length + raft.data.link_max + 1) };
  };

  addEventListener("hashchange", ({ newURL }) => {
    const opening = takeLink(newURL); // the static page may have rewritten its address since
    if (opening) raft.act(opening);
  });
  document.addEventListener("visibilitychange", poll);
  document.addEventListener("DOMContentLoaded", () => {
    const opening = takeLink(location.href);
    // A run continues at its end. At an earlier moment, the reader's next action would discard the later ones.
    carryOut(() => [opening && !session.isRestored ? opening : { do: "skip_to_end" }]);
  });
})();
