// The first screen, and the steps of a lesson. The session follows them (raftkv/tools/playground/lessons).
"use strict";
(() => {
  const { element, setText, button } = raft;
  const { lessons } = raft.data;
  const place = document.getElementById("lessons");
  const PLAIN = { class: "plain" };
  const MAIN = { class: "main" };
  const PLAY = { do: "play" };

  const heading = (text) => element("h2", { tabindex: -1 }, text);
  const begin = ({ id }) => ({ do: "begin", lesson: id });

  const drawHome = () => [
    heading("What is Raft for?"),
    element("p", {}, "Raft keeps the same data on several machines, so that a service goes on and loses nothing when a minority of them fail. The nodes on this page run the real code of raftkv, slowed down."),
    element("div", { class: "buttons" }, button("Begin lesson 1", begin(lessons[0]), MAIN), button("Experiment freely", { do: "restart" })),
    folded(
      `All ${lessons.length} lessons`,
      element("ol", { class: "lesson-list" }, lessons.map((lesson) => element("li", {}, button(lesson.title, begin(lesson), PLAIN), element("p", {}, lesson.question, lesson.rule && " With a rule to break.")))),
    ),
  ];

  const drawFree = () => [
    heading("Your experiment"),
    element("div", { class: "buttons" }, button("New cluster", { do: "restart" }, PLAIN), button("All lessons", { do: "end" }, PLAIN)),
  ];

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
      step.ended > step.began && button("Watch it again", [{ do: "seek", time_ms: Math.round(step.began * 1000) }, PLAY], { class: "plain again" }),
      drawReason(step),
    );

  const drawOpen = (step, number, state, isFrozen) => {
    const ways = {
      ready: () => button(step.button, [{ do: "step" }, PLAY], MAIN),
      running: () => button(isFrozen ? "Let time run" : "Watch the nodes …", PLAY, { ...MAIN, "aria-disabled": `${!isFrozen}` }),
      astray: () => [element("p", { role: "alert" }, "Your changes have led the cluster another way, so this step can't end."), button("Begin again", { do: "restart" }, MAIN)],
    };
    return element("div", { class: "open" }, element("h3", {}, `Step ${number}`), element("p", {}, step.task), ways[state]());
  };

  /** Only the site has the lab's page. */
  const drawWayToLab = () =>
    element(
      "p",
      { class: "to-lab" },
      "That was the last lesson. Now ",
      raft.data.downloads
        ? element("a", { href: "../lab/" }, "write Raft yourself in the lab")
        : ["write Raft yourself in the lab, beginning with ", element("code", {}, "raftkv lab new mine.py")],
      ". A judge finds your mistakes, and your solution runs as a real cluster.",
    );

  /** The first button is the recommended one. */
  const drawEnd = (number, off) => {
    const [{ rule }, next] = lessons.slice(number);
    const offers = [
      rule && !off.includes(rule) && ["Replay it without the rule", { do: "switch", rule, on: false }],
      next ? [`Next lesson: ${next.title}`, begin(next)] : ["Experiment freely", [{ do: "end" }, { do: "restart" }]],
    ];
    return offers.filter(Boolean).map(([text, actions], place) => button(text, actions, place ? {} : MAIN));
  };

  const drawLesson = ({ lesson, steps, state }, { off, is_frozen }) => {
    const number = lessons.findIndex(({ id }) => id === lesson);
    const { title, question, terms } = lessons[number];
    const done = steps.filter((step) => step.result);
    const open = steps.find((step) => !step.result);
    setText(news, [done.at(-1)?.result, open?.task].filter(Boolean).join(" "));
    return [
      heading(`Lesson ${number + 1}: ${title}`),
      element("p", { class: "question" }, question),
      done.length > 0 ? drawDone(done.at(-1)) : !off.length && drawTerms(terms),
      open ? drawOpen(open, steps.length, state, is_frozen) : drawEnd(number, off),
      !open && number === lessons.length - 1 && drawWayToLab(),
      done.length > 0 &&
        folded(
          "The lesson so far",
          drawTerms(terms),
          element("ol", { class: "steps" }, done.map((step) => element("li", {}, element("p", { class: "hint" }, step.task), element("p", {}, step.result), drawReason(step)))),
        ),
      element(
        "div",
        { class: "buttons" },
        done.length > 0 && button("Restart", { do: "restart" }, PLAIN),
        (state === "over" || state === "astray") && button("Experiment from here", [{ do: "explore" }, PLAY], PLAIN),
        button("All lessons", { do: "end" }, PLAIN),
      ),
    ];
  };

  // No control has the focus after the page has loaded, or after a click on its text.
  addEventListener("keydown", (press) => {
    if (press.key !== "Enter" || !press.target.matches("body, #lessons h2")) return;
    press.preventDefault(); // or the same press could reach the next step's button, which gets the focus
    place.querySelector("button.main")?.click();
  });

  const news = element("p", { class: "hidden", "aria-live": "polite" });
  document.querySelector("header").append(news);
  let shown = null;

  raft.on("received", ({ lesson, playground }) => {
    const text = JSON.stringify(lesson ? [lesson, playground.off, playground.is_frozen] : playground.is_free);
    if (text === shown) return;
    const hasReturned = shown !== null;
    shown = text;
    const hasFocus = place.contains(document.activeElement) || (hasReturned && document.activeElement === document.body);
    const parts = lesson ? drawLesson(lesson, playground) : playground.is_free ? drawFree() : drawHome();
    place.replaceChildren(...parts.flat().filter(Boolean));
    if (!lesson) setText(news, "");
    place.dataset.state = lesson?.state ?? "";
    if (hasReturned) place.querySelector(".lesson-list")?.parentElement.setAttribute("open", "");
    raft.markIndex(lesson?.steps.findLast((step) => step.result)?.index ?? 0);
    // The button that had the focus is gone.
    if (hasFocus) (place.querySelector("button.main") ?? place.querySelector("h2")).focus({ preventScroll: !lesson });
    // In one column, the focus has scrolled the picture away.
    if (hasFocus && lesson) document.getElementById("cluster").scrollIntoView({ block: "nearest" });
  });
})();
