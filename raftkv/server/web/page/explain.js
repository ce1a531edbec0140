// Explains the selected event: what the Raft paper says about it, and the code that did it.
"use strict";
(() => {
  const { element, cluster } = raft;
  const { rules, code, events } = raft.explanations;
  const place = document.getElementById("explanation");

  const inWords = (value) => (Array.isArray(value) ? value.join(", ") : `${value}`);

  const ruleOf = (name) => {
    const [section, text] = rules[name];
    const source = section.startsWith("diss.") ? `dissertation, ${section.slice(6)}` : `paper, ${section}`;
    return element("li", {}, element("strong", {}, name), " ", element("span", { class: "section" }, source), element("p", {}, text));
  };

  /** A line that is too long continues below its own beginning. */
  const lineOf = (line) => element("span", { style: { "--indent": `${line.search(/\S|$/) + 2}ch` } }, `${line}\n`);

  const codeOf = (name, isOpen) => {
    const { file, line, text } = code[name];
    return element(
      "details",
      { open: isOpen },
      element("summary", {}, element("code", {}, name.split(".").at(-1)), " ", element("span", { class: "section" }, `${file}:${line}`)),
      element("pre", { tabindex: 0 }, element("code", {}, text.split("\n").map(lineOf))),
    );
  };

  const show = () => {
    const event = cluster.events.find(({ number }) => number === raft.selection?.event);
    if (!event) return place.replaceChildren();
    const [names, functions] = events[event.kind] ?? [[], []];
    const details = Object.entries(event.details).filter(([name]) => name !== "peers" && name !== "text");
    place.replaceChildren(
      element(
        "div",
        { class: "heading" },
        element("h2", {}, raft.describe(event)),
        element("button", { type: "button", class: "plain", onclick: () => raft.select(null) }, "Close"),
      ),
      element("dl", {}, details.map(([name, value]) => [element("dt", {}, name), element("dd", {}, inWords(value))])),
      element("ul", { class: "rules" }, names.map(ruleOf)),
      ...functions.map((name, n) => codeOf(name, n === 0)),
    );
  };

  raft.on("select", show);
})();
