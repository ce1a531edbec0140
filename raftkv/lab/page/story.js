// Draws a verdict of verdict.py: the mistake, and then each step of its story beside the logs that the step leaves.
const TERM_COLOURS = 6;

/** Strings become text, never markup: they may come from the learner's code. */
const element = (tag, className, ...children) => {
  const made = Object.assign(document.createElement(tag), { className });
  made.append(...children.flat().filter(Boolean));
  return made;
};

const drawEntry = ([term, command], index, commit) => {
  const isCommitted = index <= commit;
  const entry = element("span", `slot term-${term % TERM_COLOURS}`, `${command || "-"}:${term}`);
  entry.classList.toggle("committed", isCommitted);
  entry.title = `Entry ${index}: ${command || "no-op"} of term ${term}${isCommitted ? ", committed" : ""}`;
  return entry;
};

const drawDiscarded = (log, offset) => {
  const [term] = log[offset - 1];
  const slot = element("span", `slot discarded term-${term % TERM_COLOURS}`, `discarded ${offset}:${term}`);
  slot.title = `The entries up to index ${offset}, term ${term} are discarded`;
  return slot;
};

const drawNode = ({ id, role, term, vote, commit, log, offset = 0, detail }, isActing, isStopped) =>
  element(
    "div",
    `node-row ${isActing ? "acting" : ""} ${isStopped ? "is-stopped" : `is-${role}`}`,
    element("b", "", `S${id}`),
    element("span", "node-role", isStopped ? "stopped" : role),
    element("span", "", `${term}`),
    element("span", "", vote || "–"),
    element(
      "span",
      "slots",
      offset && drawDiscarded(log, offset),
      log.map((entry, position) => drawEntry(entry, position + 1, commit)).slice(offset),
      commit > log.length && element("span", "bad-commit", `commit ${commit}`),
      detail && element("span", "node-detail", detail),
    ),
  );

const drawSteps = (steps) => {
  const stopped = new Set();
  return steps.map(({ kind, node, text, follows_gap, remarks, changes, nodes }, position) => {
    if (kind === "stop") stopped.add(node);
    const words = element(
      "div",
      "",
      follows_gap && element("p", "remark", "Some steps later …"),
      element("p", "", text),
      remarks.map((remark) => element("p", "remark", remark)),
      element("p", "changes", changes.map((change) => element("code", "", change))),
    );
    const picture = element("div", "", nodes.map((each) => drawNode(each, each.id === node, stopped.has(each.id))));
    return element("li", "story-row", element("b", "", `${position + 1}`), words, picture);
  });
};

const drawStory = (steps) => [
  element(
    "p",
    "notation",
    drawEntry([2, "w1"], 1, 0),
    " is the write w1 of term 2, and ",
    drawEntry([1, ""], 1, 1),
    " a committed no-op of term 1. “last 3:2” and “prev 3:2” mean index 3, term 2. A message that no step receives is lost.",
  ),
  element(
    "div",
    "story-row headings",
    element("span", ""),
    element("span", "", "What happens"),
    element("div", "node-row", ["", "role", "term", "vote", "log"].map((heading) => element("span", "", heading))),
  ),
  element("ol", "story", drawSteps(steps)),
];

/** Draws each interval of a failed lease as a bar. All bars share one axis, which is the true time. */
const drawIntervals = (intervals) => {
  const first = Math.min(...intervals.map((each) => each.begin_ms));
  const last = Math.max(...intervals.map((each) => each.end_ms));
  const place = (className, begin, end, title) => {
    const made = Object.assign(element("span", className), { title });
    made.style.left = `${(100 * (begin - first)) / (last - first || 1)}%`;
    made.style.width = `${(100 * (end - begin)) / (last - first || 1)}%`;
    return made;
  };
  const rows = intervals.map(({ node, begin_ms, end_ms, own_ms, text, marks }) => {
    const events = marks.map(([at, event]) => ` At ${at} ms, it ${event}.`).join("");
    const track = element(
      "div",
      "interval-track",
      place("interval-bar", begin_ms, end_ms, `${begin_ms} to ${end_ms} ms`),
      marks.map(([at, event]) => place("interval-mark", at, at, `At ${at} ms, S${node} ${event}`)),
    );
    const words = element("p", "", `${end_ms - begin_ms} ms (${own_ms} ms by its clock) ${text}.${events}`);
    return element("li", "story-row", element("b", "", `S${node}`), words, track);
  });
  const axis = element("div", "interval-axis", element("span", "", `${first} ms`), "true time", element("span", "", `${last} ms`));
  return [
    element("div", "story-row headings", element("span", ""), element("span", "", "The intervals on which the lease rests"), axis),
    element("ul", "intervals", rows),
  ];
};

export const drawVerdict = ({ mistake, rule, text, hints = [], steps = [], intervals = [] }) => [
  element(
    "div",
    "conclusion",
    element("p", "finding", mistake ?? text.split("\n").at(-1)),
    rule && element("p", "", `Rule: ${rule}`),
    hints.map((hint) => element("p", "remark", hint)),
  ),
  ...(intervals.length ? [element("div", "", drawIntervals(intervals))] : []),
  ...(steps.length ? drawStory(steps) : []),
];
