// Work queues. The node counts their jobs (raftkv/server/services/coordination/queues.py), so the page reads none of their keys.
"use strict";
(() => {
  const { element, setText, store } = raft;
  const COUNTS = ["waiting", "running", "delayed", "failed"];
  const table = store.makeTable("Queues", ["Name", "Waiting", "Running", "Delayed", "Failed", "Oldest", "Longest hold"]);
  const advice = element("p", { class: "scale" });

  const remarksOn = ({ is_paused, running_limit, rate_limit, expired }) => {
    const remarks = [
      is_paused && "paused",
      running_limit && `at most ${running_limit.toLocaleString()} running`,
      rate_limit && `at most ${rate_limit.toLocaleString(undefined, { maximumSignificantDigits: 7 })} per second`,
      expired && `${expired.toLocaleString()} expired`,
    ].filter(Boolean);
    return remarks.length ? ` (${remarks.join(", ")})` : "";
  };

  /** The rows are made only if the names change: a row that is drawn anew loses the selected text. */
  const draw = (queues) => {
    const shown = store.pageOf(table, queues);
    const names = shown.map(({ name }) => atob(name));
    const labelOf = store.labelsOf(names);
    const row = (name) => element("tr", {}, element("th", { scope: "row" }, labelOf(name), element("span")), [...COUNTS, "oldest", "hold"].map(() => element("td")));
    raft.redraw(table.body, names, () => names.map(row));
    shown.forEach((queue, n) => {
      const [head, ...cells] = table.body.rows[n].cells;
      setText(head.lastChild, remarksOn(queue));
      const age = queue.waiting ? store.duration(Math.floor(queue.oldest_age)) : "";
      const [hold = ""] = queue.holds.map(({ process, held }) => `held for ${store.duration(Math.floor(held))} by ${process ? store.nameOf(atob(process)) : "an unknown process"}`);
      [...COUNTS.map((count) => queue[count].toLocaleString()), age, hold].forEach((text, column) => setText(cells[column], text));
      cells[COUNTS.indexOf("failed")].classList.toggle("failed", queue.failed > 0);
    });
    setText(advice, queues.some(({ failed }) => failed) ? "At the prompt, FAILED name lists the failed jobs, and RETRY name --all puts them back." : "");
  };

  const update = async () => {
    const { queues } = await store.ask("queues.json");
    setText(table.note, queues.length ? queues.length.toLocaleString() : `none with jobs${store.isLimited() ? ` that ${raft.user} may read` : ""}`);
    draw(queues);
  };

  store.addPanel("Queues", element("div", { class: "queues" }, table.content, advice), update, () => {
    setText(table.note, "");
    draw([]);
  });
})();
