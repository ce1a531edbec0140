// The list of events, the latest first. One of them is in the order of the Tab key; the arrow keys go to the others.
"use strict";
(() => {
  const { element, cluster } = raft;
  const SHOWN_MAX = 100;
  const list = element("ol", { reversed: true });
  document.getElementById("events").append(element("h2", {}, "Events", " ", element("span", { class: "scale" }, "select one for its rule and code")), list);

  const buttons = () => [...list.querySelectorAll("button")];

  const makeCurrent = (button) => {
    for (const other of buttons()) other.tabIndex = other === button ? 0 : -1;
  };

  const addEvent = (event) => {
    const button = element(
      "button",
      { type: "button", tabindex: -1, "data-event": event.number, onclick: () => raft.select({ event: event.number }) },
      element("time", {}, raft.clock(event.time)),
      element("span", { class: "what" }, raft.describe(event)),
      event.term ? element("span", { class: `chip ${raft.termClass(event.term)}` }, `term ${event.term}`) : null,
    );
    list.prepend(element("li", {}, button));
    while (list.childElementCount > SHOWN_MAX) list.lastElementChild.remove();
  };

  list.addEventListener("keydown", (press) => {
    const all = buttons();
    const place = all.indexOf(document.activeElement);
    const next = { ArrowDown: place + 1, ArrowUp: place - 1, Home: 0, End: all.length - 1 }[press.key];
    if (place < 0 || !all[next]) return;
    press.preventDefault();
    makeCurrent(all[next]);
    all[next].focus();
  });

  const showSelection = () => {
    for (const button of buttons()) {
      const isSelected = Number(button.dataset.event) === raft.selection?.event;
      button.setAttribute("aria-pressed", isSelected);
      if (isSelected) makeCurrent(button);
    }
  };

  raft.on("event", addEvent);
  raft.on("moment", () => {
    if (!list.querySelector('button[tabindex="0"]')) makeCurrent(buttons()[0]);
  });
  raft.on("reset", () => list.replaceChildren());
  raft.on("select", showSelection);
})();
