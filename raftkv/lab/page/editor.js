// Sets up the editor Ace for Python. index.html loads it from the site, and lab.css has its colours.
export const makeEditor = (place) => {
  ace.config.set("useStrictCSP", true);
  const editor = ace.edit(place, {
    mode: "ace/mode/python",
    theme: { cssClass: "ace-lab" },
    newLineMode: "unix",
    wrap: true,
    showFoldWidgets: false,
    showPrintMargin: false,
    enableKeyboardAccessibility: true,
    textInputAriaLabel: "Your node",
  });
  // These would load parts of Ace that the site does not have.
  editor.commands.removeCommands(["showSettingsMenu", "openCommandPalette", "gotoline", "modeSelect"]);
  editor.renderer.setScrollMargin(8, 8);

  let marker;
  const unmark = () => editor.session.removeMarker(marker);
  editor.on("change", unmark);

  return {
    text: () => editor.getValue(),
    onChange: (listener) => editor.on("change", listener),
    load: (text) => editor.session.setValue(text),

    /** Unlike `load`, this can be undone. */
    replace(text) {
      editor.setValue(text, -1);
      editor.focus();
    },

    /** Highlights the line until the next edit, and puts the cursor at its end. */
    markLine(number) {
      unmark();
      marker = editor.session.addMarker(new ace.Range(number - 1, 0, number - 1, Infinity), "wrong-line", "fullLine");
      editor.gotoLine(number, Infinity);
    },
  };
};
