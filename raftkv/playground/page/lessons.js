// The lessons. The server follows them (raftkv/playground/lessons), because it sees the cluster even between two moments.
"use strict";
(() => {
  const { element, setText, history } = raft;
  const place = document.getElementById("lessons");
  const lessons = raft.data.lessons;
  const SETTLING_SECONDS = 2; // followers learn of a commit only after the step is done
  if (!lessons.length) return;

  const act = (action) => (event) => event.currentTarget.getAttribute("aria-busy") || raft.act(action, event.currentTarget);
  const button = (text, action, attributes = {}) => element("button", { type: "button", onclick: act(action), ...attributes }, text);

  const drawList = () => {
    place.replaceChildren(
      element("h2", { tabindex: -1 }, "Lessons"),
      element(
        "ol",
        { class: "lesson-list" },
        lessons.map(([title, question], lesson) =>
          element("li", {}, button(title, { do: "begin", lesson }, { class: "plain" }), element("p", {}, question)),
        ),
      ),
    );
  };

  const folded = (summary, ...content) => element("details", {}, element("summary", {}, summary), content);

  const drawTerms = (terms) =>
    element("dl", { class: "terms" }, terms.map(([term, text]) => element("div", {}, element("dt", {}, `${term}:`), " ", element("dd", {}, text))));

  const drawReason = ({ why, rules }) =>
    (why || rules.length > 0) &&
    folded(
      "Why?",
      why && element("p", {}, why),
      element("dl", {}, rules.map(([name, section, text]) => [element("dt", {}, `The rule “${name}” (${section})`), element("dd", {}, text)])),
    );

  const drawDone = (step) =>
    element(
      "div",
      { class: "done" },
      element("p", {}, step.result),
      element("button", { type: "button", class: "plain again", onclick: () => history.repeat(step.began, step.ended + SETTLING_SECONDS) }, "Watch it again, slowly"),
      drawReason(step),
    );

  const drawOpen = (step, number) =>
    element(
      "div",
      { class: "open" },
      element("h3", {}, `Step ${number}`),
      element("p", {}, step.task),
      step.button && button(step.button, { do: "step" }, { class: "main" }),
    );

  const drawLesson = ({ lesson, steps, is_over }) => {
    const [title, question, terms] = lessons[lesson];
    const done = steps.filter((step) => step.result);
    const open = steps.find((step) => !step.result);
    const next = is_over && lessons[lesson + 1];
    const parts = [
      element("h2", { tabindex: -1 }, `Lesson ${lesson + 1}: ${title}`),
      element("p", { class: "question" }, question),
      done.length > 0 ? drawDone(done.at(-1)) : drawTerms(terms),
      open && drawOpen(open, steps.length),
      next && button(`Next lesson: ${next[0]}`, { do: "begin", lesson: lesson + 1 }, { class: "main" }),
      done.length > 0 &&
        folded(
          "The lesson so far",
          drawTerms(terms),
          element("ol", { class: "steps" }, done.map((step) => element("li", {}, element("p", { class: "hint" }, step.task), element("p", {}, step.result), drawReason(step)))),
        ),
      element(
        "div",
        { class: "buttons" },
        button("Restart the lesson", { do: "begin", lesson }, { class: "plain", title: "Repairs the cluster, and begins anew" }),
        button(is_over ? "All lessons" : "Leave the lesson", { do: "end" }, { class: "plain" }),
      ),
    ];
    place.replaceChildren(...parts.filter(Boolean));
    setText(news, [done.at(-1)?.result, open?.task].filter(Boolean).join(" "));
  };

  const news = element("p", { class: "hidden", "aria-live": "polite" });
  place.after(news);
  let shown = null;

  raft.on("received", ({ lesson }) => {
    const text = JSON.stringify(lesson);
    if (text === shown) return;
    shown = text;
    const hasFocus = place.contains(document.activeElement);
    if (lesson) drawLesson(lesson);
    else drawList();
    raft.markIndex(lesson?.steps.findLast((step) => step.result)?.index ?? 0);
    // The button that had the focus is gone.
    if (hasFocus) (place.querySelector("button.main") ?? place.querySelector("h2")).focus({ preventScroll: true });
  });
})();
