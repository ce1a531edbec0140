// Runs the judge away from the page's thread, so that the page can end it. The first message is Pyodide's address.
const load = async (pyodide) => {
  // Pyodide waits for ever if a download fails.
  const plainFetch = fetch;
  self.fetch = (...request) => {
    const response = plainFetch(...request);
    response.then(({ ok, status, url }) => ok || fail(`status ${status} for ${url}`), fail);
    return response;
  };
  const [code, python] = await Promise.all([
    fetch("lab.zip").then((response) => response.arrayBuffer()),
    import(pyodide).then(({ loadPyodide }) => loadPyodide()),
  ]);
  python.FS.writeFile("/lab.zip", new Uint8Array(code));
  return python.runPython(`
import json, sys
sys.path.insert(0, "/lab.zip")
from raftkv.lab.part2.skeleton import extended
from raftkv.lab.verdict import check, parse_story

def serve(action, source, stage, story, on_run):
    if action == "check":
        return json.dumps(check(source, stage, story and parse_story(story), on_run)._asdict())
    try:
        return json.dumps({"source": extended(source)})
    except ValueError as error:
        return json.dumps({"refusal": f"Your code {error}."})
serve`);
};

const fail = (error) => postMessage({ error: `${error}` });
let serve;

onmessage = async ({ data }) => {
  try {
    const { action, source, stage, story } = data;
    if (serve) return postMessage(JSON.parse(serve(action, source, stage, story, () => postMessage(null))));
    serve = await load(data);
    postMessage({});
  } catch (error) {
    fail(error);
  }
};
