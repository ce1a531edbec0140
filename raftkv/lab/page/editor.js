// Makes a textarea fit for Python: line numbers and indentation. The browser's own undo keeps working.
const INDENT = "    ";

export const makeEditor = (area, numbers) => {
  let letsTabLeave = false;
  const lineStart = () => area.value.slice(0, area.selectionStart).lastIndexOf("\n") + 1;
  const insert = (text) => document.execCommand("insertText", false, text); // setRangeText can't be undone

  const drawNumbers = () => {
    numbers.textContent = area.value.split("\n").map((_, index) => index + 1).join("\n");
    numbers.scrollTop = area.scrollTop;
  };

  const shiftLines = (isBack) => {
    const [start, hasSelection] = [lineStart(), area.selectionStart < area.selectionEnd];
    if (!isBack && !hasSelection) return insert(INDENT);
    const end = `${area.value}\n`.indexOf("\n", area.selectionEnd - hasSelection);
    const lines = area.value.slice(start, end);
    const shifted = isBack ? lines.replace(/^ {1,4}/gm, "") : lines.replace(/^(?=.)/gm, INDENT);
    if (shifted === lines) return;
    area.setSelectionRange(start, end);
    insert(shifted);
    if (hasSelection) area.setSelectionRange(start, start + shifted.length);
  };

  area.addEventListener("keydown", (press) => {
    if (press.ctrlKey || press.metaKey || press.altKey || press.isComposing || press.key === "Shift") return;
    const before = area.value.slice(lineStart(), area.selectionStart);
    if (press.key === "Tab" && !letsTabLeave) {
      press.preventDefault();
      shiftLines(press.shiftKey);
    } else if (press.key === "Enter") {
      press.preventDefault();
      insert(`\n${before.match(/^\s*/)[0]}${/^[^#]*:\s*$/.test(before) ? INDENT : ""}`);
    }
    letsTabLeave = press.key === "Escape";
  });
  area.addEventListener("input", drawNumbers);
  area.addEventListener("scroll", () => (numbers.scrollTop = area.scrollTop));

  return {
    load(text) {
      area.value = text;
      drawNumbers();
    },

    replace(text) {
      area.focus();
      area.select();
      insert(text);
    },

    /** Selects nothing, since the next key would replace the selection. */
    goToLine(number) {
      const end = area.value.split("\n").slice(0, number).join("\n").length;
      area.setSelectionRange(end, end);
      area.scrollTop = (number - 5) * parseFloat(getComputedStyle(area).lineHeight);
    },
  };
};
