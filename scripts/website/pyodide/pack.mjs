// node pack.mjs PYODIDE REPOSITORY ARCHIVE: runs pack.py under Pyodide, since bytecode fits only the Python that made it.
import { readFileSync, writeFileSync } from "node:fs";
import { pathToFileURL } from "node:url";

if (parseInt(process.versions.node) < 26) {
  console.error(`the site needs Node.js 26 or newer, but ${process.execPath} is ${process.version}`);
  process.exit(1);
}
const [pyodide, repository, archive] = process.argv.slice(2);
const { loadPyodide } = await import(pathToFileURL(`${pyodide}/pyodide.mjs`));
try {
  const python = await loadPyodide({ indexURL: pyodide });
  python.mountNodeFS("/repository", repository);
  python.runPython(readFileSync(new URL("pack.py", import.meta.url), "utf8"));
  writeFileSync(archive, python.FS.readFile("/raftkv.zip"));
} catch (error) {
  console.error(error.message); // Node would print all of Pyodide's source, which is one line
  process.exit(1);
}
