// The lab's page. The code that it runs comes only from the editor: nothing here reads the page's address.
import { makeEditor } from "./editor.js";

const RUN_TIMEOUT_MS = 15000; // for a call that blocks; program.py ends loops long before
const part = (id) => document.getElementById(id);
const [source, stage] = [part("source"), part("stage")];
const editor = makeEditor(source, part("numbers"));

// ---- the learner's text ----------------------------------------------------------------------------------------------

const withStorage = (use) => {
  try {
    use(localStorage);
  } catch {
    part("notice").textContent = "This browser does not store your text. Download your code before you leave the page.";
  }
};

const restore = (storage) => {
  const text = storage.getItem("raftkv-lab-source");
  if (text !== null && text !== source.value) editor.load(text);
  stage.value = storage.getItem("raftkv-lab-stage") ?? stage.value;
};

editor.load(source.value);
withStorage(restore);
addEventListener("storage", () => withStorage(restore)); // or a second tab would save its older text over this one
for (const field of [source, stage]) {
  field.addEventListener("input", () => withStorage((storage) => storage.setItem(`raftkv-lab-${field.id}`, field.value)));
}

// ---- the judge -------------------------------------------------------------------------------------------------------

let starting = null;

/** The worker's response. It sends null before each run, as a sign of life. A worker that fails is discarded. */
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

const lineOf = (text) => {
  const className = /^(Mistake|Line \d+):/.test(text) ? "mistake" : /^ +->/.test(text) ? "after" : "";
  return Object.assign(document.createElement("span"), { className, textContent: `${text}\n` });
};

const show = (state, status, text) => {
  document.body.dataset.state = state;
  part("status").textContent = status;
  part("check").disabled = part("again").disabled = state === "busy";
  part("again").hidden = part("page").hidden = !latest.recording;
  if (!text) return;
  part("verdict").replaceChildren(...text.split("\n").map(lineOf));
  part("output").scrollTop = part("verdict").offsetHeight - part("output").clientHeight;
};

const showFailure = ({ message }) => show("failed", "No verdict", `The judge has stopped: ${message}\nCheck starts it again.`);

const check = async (story) => {
  try {
    show("busy", "Loading Python …");
    const worker = await (starting ??= start());
    show("busy", "Checking …");
    const request = { source: source.value, stage: Number(stage.value), story };
    const verdict = await ask(worker, request, RUN_TIMEOUT_MS);
    if (verdict.recording || !story) latest = verdict; // a typo in a replay must not lose the story
    if (verdict.has_passed) return show("passed", story ? "This story passes" : "No mistake found", verdict.text);
    show("failed", "Found a mistake", verdict.text);
    const line = verdict.text.match(/^Line (\d+):/m);
    if (line && source.value === request.source) editor.goToLine(Number(line[1]));
  } catch (error) {
    showFailure(error);
  }
};

const download = (name, text) => {
  const href = URL.createObjectURL(new Blob([text]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
};

part("check").onclick = () => check();
part("again").onclick = () => check(latest.story);
part("download").onclick = () => download("mine.py", source.value);
part("reset").onclick = () => confirm("Replace your text with the skeleton?") && editor.replace(source.defaultValue);
part("page").onclick = async () => {
  const recording = JSON.stringify(latest.recording).replaceAll("<", "\\u003c");
  const response = await fetch(new URL("story.txt", import.meta.url)).catch(() => null);
  part("notice").textContent = response?.ok ? "" : "The story's page could not be loaded. Reload this page, and try again.";
  if (response?.ok) download("story.html", (await response.text()).replace('"@recording@"', () => recording));
};
addEventListener("keydown", (press) => press.key === "Enter" && (press.ctrlKey || press.metaKey) && part("check").click());

starting = start();
starting.then(() => document.body.dataset.state || show("ready", "Fill in the handlers, and press Check"), showFailure);
