// Schedules. The node decides their states (raftkv/server/services/observation/schedules.py), so the page reads none of their keys.
"use strict";
(() => {
  const { element, setText, redraw, store } = raft;
  const COLUMNS = ["When", "Process", "Last run", "Next run"];
  const table = store.makeTable("Schedules", ["Name", ...COLUMNS]);
  const advice = element("p", { class: "scale" });

  const timeOf = (seconds) => `${new Date(1000 * seconds).toISOString().slice(0, 19).replace("T", " ")} UTC`;
  const hasFailed = ({ last_run }) => ["failed", "lost"].includes(last_run?.outcome);

  const whenOf = ({ kind, expression, timezone, interval }) => {
    if (kind === "every") return `every ${Number(interval.toPrecision(10))} s`;
    return `${kind === "beat" ? "Celery beat" : expression} (${timezone})`;
  };

  const lastRunOf = ({ state, last_run: run }) => {
    if (!run) return state === "unknown" ? "unknown" : "none recorded";
    const detail = run.task ? `, ${run.task}` : run.outcome === "lost" ? "" : ` after ${run.duration.toFixed(1)} s`;
    return `${run.outcome}${detail}, began ${timeOf(run.began)} on ${run.process}`;
  };

  const exceptionOf = ({ last_run: run }) => [run?.exception, run?.message].filter(Boolean).join(": ");

  /** The style shows only a few lines of an exception, until the reader presses the button. */
  const makeLastRun = () => {
    const expand = (isExpanded) => {
      more.setAttribute("aria-expanded", isExpanded);
      setText(more, isExpanded ? "Show less" : "Show all");
    };
    const more = element("button", { type: "button", class: "link", hidden: true, onclick: () => expand(more.ariaExpanded === "false") });
    expand(false);
    return [element("span"), element("div", { class: "exception" }), more];
  };

  const drawLastRun = (cell, schedule) => {
    const [outcome, exception, more] = cell.children;
    setText(exception, exceptionOf(schedule));
    setText(outcome, lastRunOf(schedule) + (exception.textContent ? ": " : ""));
    cell.classList.toggle("failed", hasFailed(schedule));
    more.hidden = !exception.textContent || (more.ariaExpanded === "false" && exception.scrollHeight <= exception.clientHeight);
  };

  const nextRunOf = ({ state, next_due, running_since }) => {
    if (state === "unknown") return "unknown";
    const due = !next_due ? "none" : `${state === "overdue" ? "overdue since" : "due"} ${timeOf(next_due)}`;
    return running_since ? `${due}; running since ${timeOf(running_since)}` : due;
  };

  const processOf = ({ process }) => (process === null ? "none" : process ? store.nameOf(atob(process)) : "unknown");

  /** The rows are made only if the names change: a row that is drawn anew loses the selected text. */
  const draw = (schedules) => {
    const shown = store.pageOf(table, schedules);
    const names = shown.map(({ name }) => atob(name));
    const labelOf = store.labelsOf(names);
    const cell = (column) => element("td", { "data-label": column }, column === "Last run" && makeLastRun());
    const row = (name) => element("tr", {}, element("th", { scope: "row" }, labelOf(name)), COLUMNS.map(cell));
    redraw(table.body, names, () => names.map(row));
    shown.forEach((schedule, n) => {
      const [, when, process, lastRun, nextRun] = table.body.rows[n].cells;
      setText(when, whenOf(schedule));
      setText(process, processOf(schedule));
      setText(nextRun, nextRunOf(schedule));
      drawLastRun(lastRun, schedule);
      nextRun.classList.toggle("failed", schedule.state === "overdue");
    });
    const problems = schedules.filter((each) => hasFailed(each) || each.state === "overdue").length;
    setText(advice, problems ? `Failed, lost or overdue: ${store.counted(problems, "schedule")}. At the prompt, DOCTOR says what to do.` : "");
  };

  const update = async () => {
    const { schedules } = await store.ask("schedules.json");
    setText(table.note, schedules.length ? schedules.length.toLocaleString() : `none${store.isLimited() ? ` that ${raft.user} may read` : ""}`);
    draw(schedules);
  };

  store.addPanel("Schedules", element("div", { class: "schedules" }, table.content, advice), update, () => {
    setText(table.note, "");
    draw([]);
  });
})();
