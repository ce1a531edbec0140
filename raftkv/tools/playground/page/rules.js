// The rules that the reader can switch off, the code that each switch removes, and the guarantees that have broken.
"use strict";
(() => {
  const { element, redraw } = raft;
  const { switches, lessons } = raft.data;
  const place = element("section", { id: "rules", "aria-label": "Rules" });
  const violations = element("section", { id: "violations", "aria-label": "Violations", "aria-live": "polite" });
  document.getElementById("lessons").after(violations, place);

  const drawEdit = ({ file, line, parts: [before, removed, inserted, after] }) => [
    element("p", { class: "file" }, `${file}:${line}`),
    element("pre", {}, element("code", {}, before, element("del", {}, removed), inserted && [" ", element("ins", {}, inserted)], after)),
  ];

  const makeRule = ([rule, { title, section, edits }]) => {
    const box = element("input", { type: "checkbox", role: "switch", name: rule, onchange: () => raft.act({ do: "switch", rule, on: box.checked }) });
    const code = element("details", {}, element("summary", {}, "The code that the switch removes"), edits.map(drawEdit));
    return { rule, box, code, isOff: false, whole: element("div", {}, element("label", {}, box, `${title} (${section})`), code) };
  };
  const rules = Object.entries(switches).map(makeRule);

  const drawViolation = ([name, text]) => {
    const property = raft.explanations.rules[name];
    return element("p", { title: property?.[1] }, element("strong", {}, property ? `${name} (figure 3) is broken.` : `${name}.`), " ", text);
  };

  raft.on("received", ({ playground, lesson, members }) => {
    const taught = lesson?.is_over && lessons.find(({ id }) => id === lesson.lesson).rule;
    const shown = rules.filter(({ rule }) => playground.is_free || rule === taught || playground.off.includes(rule));
    for (const each of rules) {
      const isOff = playground.off.includes(each.rule);
      if (isOff !== each.isOff) each.code.open = each.isOff = isOff;
      each.box.checked = !isOff;
    }
    const heading = !lesson ? "Break a rule" : playground.off.length ? "This rule is switched off" : "The rule behind it";
    redraw(place, [heading, shown.map(({ rule }) => rule)], () =>
      shown.length
        ? [element("h2", {}, heading), ...(lesson ? [] : [element("p", { class: "hint" }, "Untick one, and your run is replayed without it.")]), ...shown.map(({ whole }) => whole)]
        : [],
    );
    const stops = members.filter(({ error }) => error).map(({ id, error }) => [`Node ${id} has stopped itself`, `Its own check says: ${error}.`]);
    const found = [...playground.violations, ...stops];
    redraw(violations, found, () => found.map(drawViolation));
  });
})();
