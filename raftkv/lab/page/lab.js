// The lab's page. The code that it runs comes only from the editor: nothing here reads the page's address.
import { makeEditor } from "./editor.js";
import { drawVerdict } from "./story.js";

const RUN_TIMEOUT_MS = 15000; // for a call that blocks; program.py ends loops long before
const part = (id) => document.getElementById(id);
const skeleton = part("source").textContent;
const stageButtons = [...part("stages").children];
const editor = makeEditor(part("source"));

// ---- the learner's text and progress ---------------------------------------------------------------------------------

const MARKS = { passed: "✓", failed: "✕", "not checked": "" };
const FIRST_PART = 4; // its stages build on each other, and each later stage only on these
const NO_PROGRESS = { passed: 0, later: [], failed: 0, source: "" };
let stage = 1;
let progress = NO_PROGRESS; // the stages' results, and the text that got them
let isRestoring = false;

const isPart2 = () => /^ *(from|import) +raftkv\.lab\.part2\b/m.test(editor.text()); // as in part2/skeleton.py
const lastStage = () => (isPart2() ? stageButtons.length : FIRST_PART);

const drawStages = () => {
  stage = Math.min(stage, lastStage());
  part("extend").hidden = part("go-on").hidden = isPart2();
  part("interface2").hidden = !isPart2();
  stageButtons.forEach((button, position) => {
    const number = position + 1;
    const hasPassed = number <= progress.passed || progress.later.includes(number);
    const result = hasPassed ? "passed" : number === progress.failed ? "failed" : "not checked";
    button.hidden = number > lastStage();
    button.dataset.result = result;
    button.ariaPressed = `${number === stage}`;
    Object.assign(button.querySelector(".progress"), { textContent: MARKS[result], title: result });
    part("tasks").children[position].hidden = number !== stage;
  });
  part("stages").classList.toggle("outdated", progress.source !== editor.text());
};

const withStorage = (use) => {
  try {
    use(localStorage);
  } catch {
    part("notice").textContent = "This browser does not store your text. Download your code before you leave the page.";
  }
};

const store = (name, value) => {
  withStorage((storage) => storage.setItem(`raftkv-lab-${name}`, value));
  drawStages();
};

const restore = (storage) => {
  const text = storage.getItem("raftkv-lab-source");
  isRestoring = true; // or two tabs would pass the text back and forth
  if (text !== null && text !== editor.text()) editor.load(text);
  isRestoring = false;
  stage = Number(storage.getItem("raftkv-lab-stage") ?? stage);
  progress = { ...progress, ...JSON.parse(storage.getItem("raftkv-lab-progress")) };
  drawStages();
};

const chooseStage = (number) => {
  stage = number;
  part("next").hidden = true;
  store("stage", stage);
};

const recordProgress = (source, { passed_stages, failed_stage }) => {
  const known = source === progress.source ? progress : NO_PROGRESS; // the same text keeps its other marks
  const passed = Math.max(known.passed, Math.min(passed_stages, FIRST_PART));
  const later = passed_stages > FIRST_PART ? [...new Set([...known.later, passed_stages])] : known.later;
  progress = { passed, later, failed: failed_stage || known.failed, source };
  store("progress", JSON.stringify(progress));
};

drawStages();
withStorage(restore);
addEventListener("storage", () => withStorage(restore)); // or a second tab would save its older text over this one
editor.onChange(() => isRestoring || store("source", editor.text()));
stageButtons.forEach((button, position) => (button.onclick = () => chooseStage(position + 1)));

// ---- the judge -------------------------------------------------------------------------------------------------------

let starting = null;

/** The worker's response. It sends null before each run, as a heartbeat. A worker that fails is discarded. */
const ask = (worker, request, timeout) =>
  new Promise((resolve, reject) => {
    let timer;
    const fail = (text) => {
      clearTimeout(timer);
      worker.terminate();
      starting = null;
      reject(new Error(text));
    };
    const watch = () => (timer = timeout && setTimeout(fail, timeout, "a call in your code does not return"));
    worker.onerror = ({ message }) => fail(message ?? "its script could not be loaded");
    worker.onmessage = ({ data }) => {
      clearTimeout(timer);
      if (!data) watch();
      else if (data.error) fail(data.error);
      else resolve(data);
    };
    watch();
    worker.postMessage(request);
  });

const start = async () => {
  const worker = new Worker(new URL("worker.js", import.meta.url), { type: "module" });
  await ask(worker, new URL(`../${document.body.dataset.pyodide}`, import.meta.url).href);
  return worker;
};

// ---- the verdict -----------------------------------------------------------------------------------------------------

let latest = {};

const show = (state, status, verdict) => {
  document.body.dataset.state = state;
  part("status").textContent = status;
  part("check").disabled = part("again").disabled = part("extend").disabled = state === "busy";
  part("again").hidden = part("page").hidden = !latest.recording;
  part("next").hidden = verdict?.passed_stages !== stage || stage === lastStage();
  part("finished").hidden = !(verdict?.has_passed && verdict.passed_stages >= FIRST_PART);
  if (!verdict) return;
  part("verdict").replaceChildren(...drawVerdict(verdict));
  part("output").scrollTop = 0;
  part("verdict").firstChild.scrollIntoView({ block: "nearest" }); // on a narrow screen it is below the editor
};

const showFailure = ({ message }) =>
  show("failed", "No verdict", { mistake: `The judge has stopped: ${message}`, hints: ["Check starts it again."] });

const check = async (story) => {
  try {
    show("busy", "Loading Python …");
    const worker = await (starting ??= start());
    show("busy", "Checking …");
    const request = { action: "check", source: editor.text(), stage, story };
    const verdict = await ask(worker, request, RUN_TIMEOUT_MS);
    if (verdict.recording || !story) latest = verdict; // a typo in a replay must not lose the story
    if (!story) recordProgress(request.source, verdict);
    if (verdict.has_passed) return show("passed", story ? "This story passes" : `Stage ${request.stage} passes`, verdict);
    show("failed", `A mistake in stage ${verdict.failed_stage}`, verdict);
    const line = verdict.mistake.match(/^Line (\d+):/);
    if (line && editor.text() === request.source) editor.markLine(Number(line[1]));
  } catch (error) {
    showFailure(error);
  }
};

const extend = async () => {
  try {
    show("busy", "Loading Python …");
    const worker = await (starting ??= start());
    const { source, refusal } = await ask(worker, { action: "extend", source: editor.text() }, RUN_TIMEOUT_MS);
    if (refusal) return show("failed", "Your code is unchanged", { mistake: refusal });
    editor.replace(source);
    chooseStage(FIRST_PART + 1);
    show("ready", "Part 2", { text: "Your code has the new import, and the empty handlers at the end of its class." });
  } catch (error) {
    showFailure(error);
  }
};

const download = (name, text) => {
  const href = URL.createObjectURL(new Blob([text]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
};

part("check").onclick = () => check();
part("next").onclick = () => chooseStage(stage + 1);
part("again").onclick = () => check(latest.story);
part("extend").onclick = extend;
part("download").onclick = () => download("mine.py", editor.text());
part("reset").onclick = () => confirm("Replace your text with the skeleton?") && editor.replace(skeleton);
part("page").onclick = async () => {
  const recording = JSON.stringify(latest.recording).replaceAll("<", "\\u003c");
  const response = await fetch(new URL("story.txt", import.meta.url)).catch(() => null);
  part("notice").textContent = response?.ok ? "" : "The story's page could not be loaded. Reload this page, and try again.";
  if (response?.ok) download("story.html", (await response.text()).replace('"@recording@"', () => recording));
};
addEventListener("keydown", (press) => press.key === "Enter" && (press.ctrlKey || press.metaKey) && part("check").click());

starting = start();
starting.then(() => document.body.dataset.state || show("ready", "Fill in the handlers, and press Check"), showFailure);
