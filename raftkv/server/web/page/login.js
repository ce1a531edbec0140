// The form with which a user logs in, and the user's name in the header. live.js decides when the form is needed.
"use strict";
(() => {
  const { element, setText } = raft;
  const TIMEOUT_MS = 30_000;
  const NO_LEADER =
    "this node has no leader, and a login needs one. Start the members that are down, and try again. " +
    "The command “raftkv doctor --user NAME” names them, also without a leader";
  /** A part of a node's error, and what it means for the reader. */
  const REFUSALS = [
    ["invalid user ID or password", "the name or the password is wrong"],
    ["no password user", "this user has no password, and the page accepts no certificate in its place"],
    ["no leader", NO_LEADER],
    ["request timed out", NO_LEADER], // the node had not noticed yet that its leader was gone
  ];
  const place = document.getElementById("login");
  const user = document.getElementById("user");
  const main = document.querySelector("main");
  const headline = document.getElementById("headline");
  headline.tabIndex = -1;

  const withoutPrefix = (error) => error.replace(/^(etcdserver|auth): /, "");

  const requestToken = async (name, password) => {
    const response = await raft.fetch("v3/auth/authenticate", {
      method: "POST",
      headers: { "Grpc-Metadata-Hasleader": "true" }, // without a leader, fail at once
      body: JSON.stringify({ name, password }),
      signal: AbortSignal.timeout(TIMEOUT_MS),
    }).catch(() => Promise.reject(new Error("this node does not respond")));
    if (response.status === 404) throw new Error("the page needs the setting JSON_GATEWAY, which is off at this node");
    const { token, error, message = error ?? `status ${response.status}` } = await response.json().catch(() => ({}));
    if (token) return token;
    throw new Error(REFUSALS.find(([part]) => message.includes(part))?.[1] ?? withoutPrefix(message));
  };

  const field = (name, text, type, autocomplete) => element("label", {}, text, element("input", { name, type, autocomplete, required: true }));

  const makeForm = (reason) => {
    const progress = element("p", { role: "status" });
    const refusal = element("p", { role: "alert" }, reason);
    const submit = async (submission) => {
      submission.preventDefault();
      if (progress.textContent) return;
      const { name, password } = Object.fromEntries(new FormData(form));
      setText(refusal, "");
      setText(progress, "Logging in …");
      try {
        const token = await requestToken(name, password);
        if (form.isConnected) enter(name, token);
      } catch (error) {
        setText(refusal, `Not logged in: ${error.message}.`);
      }
      setText(progress, "");
    };
    const form = element(
      "form",
      { onsubmit: submit },
      element("p", {}, "This cluster shows itself to its users only."),
      field("name", "User", "text", "username"),
      field("password", "Password", "password", "current-password"),
      element("button", { type: "submit" }, "Log in"),
      element("div", {}, progress, refusal),
    );
    form.addEventListener("invalid", () => setText(refusal, ""), { capture: true }); // the browser names the empty field
    return form;
  };

  const logOut = () => {
    history.replaceState(null, "", location.pathname); // the URL names the selected key
    showForm();
  };

  const hideCluster = (substitute) => {
    raft.logOut();
    user.replaceChildren();
    main.hidden = true;
    place.replaceChildren(substitute);
  };

  const showForm = (reason = "") => {
    hideCluster(makeForm(reason));
    place.querySelector("input").focus();
  };

  /** Shows an error of the node against which a login does not help, such as an untrusted network. */
  const showRefusal = (error) => {
    const text = `This node refuses to show the cluster: ${withoutPrefix(error)}.`;
    if (place.textContent !== text) hideCluster(element("p", { role: "alert" }, text));
  };

  /** Shows the cluster to a user, or without a name to a reader who needs no login. */
  const enter = (name = "", token = "") => {
    const hadFocus = [place, user].some((part) => part.contains(document.activeElement));
    raft.logIn(name, token);
    user.replaceChildren(...(name ? [`${name} · `, element("button", { type: "button", class: "link", onclick: logOut }, "Log out")] : []));
    place.replaceChildren();
    main.hidden = false;
    if (hadFocus) headline.focus();
    raft.askNow();
  };

  raft.login = { showForm, showRefusal, enter, hasForm: () => place.querySelector("form") !== null, hidesCluster: () => main.hidden };
})();
