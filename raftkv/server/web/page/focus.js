// Keeps the keyboard's focus nearby when the control that has it is removed, hidden or disabled. Otherwise the browser
// would drop the focus, and a screen reader would begin again at the top of the page.
"use strict";
(() => {
  const CONTROLS = "a[href], button, input, summary, [tabindex='0']";
  /** The control that has the focus, its text, and its position among the controls of each ancestor, innermost first. */
  let last = null;

  const isUsable = (control) => !control.disabled && control.checkVisibility();
  const controlsIn = (parent) => [...parent.querySelectorAll(CONTROLS)].filter(isUsable);

  const remember = (control) => {
    const positions = new Map();
    for (let parent = control.parentElement; parent; parent = parent.parentElement) positions.set(parent, controlsIn(parent).indexOf(control));
    last = { control, text: control.textContent, positions };
  };

  /** The same control if it has only moved; else its redrawn copy; else the one that has taken its position. */
  const successorOf = ({ control, text, positions }) => {
    if (isUsable(control)) return control;
    for (const [parent, position] of positions) {
      const controls = controlsIn(parent);
      if (controls.length) return controls.find((each) => each.textContent === text) ?? controls[position] ?? controls.at(-1);
    }
    return null;
  };

  const restore = () => {
    const { activeElement } = document;
    if (last && (activeElement === document.body || !isUsable(activeElement))) successorOf(last)?.focus({ preventScroll: true });
  };

  const forgetIfReaderHasLeft = () => {
    if (document.activeElement === document.body) last = null;
  };

  document.addEventListener("focusin", ({ target }) => remember(target));
  // The second microtask runs after `restore`, if a change of the page has taken the focus. A timer could also run after
  // the next change, which would bring the focus back.
  document.addEventListener("focusout", () => queueMicrotask(() => queueMicrotask(forgetIfReaderHasLeft)));
  new MutationObserver(restore).observe(document.body, { subtree: true, childList: true, attributeFilter: ["hidden", "disabled"] });
})();
