// The dialog that creates and edits a key.

import { compareAndSwap, findYamlError } from "./api.js";
import { displayParts, fromArray, fromText, toReadable, toText } from "./bytes.js";
import { ask, openDialog, submitButton, toast } from "./dialog.js";
import { diffView } from "./diff_view.js";
import { fill, h } from "./dom.js";
import { size } from "./format.js";
import { format, isJson, minify } from "./json.js";
import { announce } from "./live.js";
import { NOTATIONS, notationFor } from "./notations.js";
import { navigate } from "./routes.js";
import { button, bytesText, notice, stampText } from "./widgets.js";

/** The largest value that any node accepts. */
const VALUE_BYTES_MAX = 16 << 20;
const KUBERNETES_WARNING =
  "This object is stored in a binary format, so the console can edit it only as hexadecimal bytes, and nothing validates the result. " +
  "One wrong byte can keep the API server from listing any object of this kind. Use kubectl edit instead.";

/**
 * Edits `item`, or creates the key if it is null.
 * @type {(key: Bytes, item: Api.Item | null) => Promise<void>}
 */
export async function editKey(key, item) {
  const isEncoded = ["k8s\0", "k8s:enc:"].some((magic) => item?.value.startsWith(magic));
  if (isEncoded && !(await ask("Edit the bytes of a Kubernetes object?", KUBERNETES_WARNING, "Edit the bytes"))) return;
  const keyField = { element: h("p.mono.subject", bytesText(key)), read: () => key };
  return edit(item ? "Edit key" : "New key", keyField, item);
}

/**
 * Asks for the name and the value of a new key.
 * @type {(prefix: Bytes) => Promise<void>}
 */
export function createKey(prefix) {
  // A text field cannot hold every prefix, so an unusual one stays outside it.
  const fixed = displayParts(prefix).length > 1 ? prefix : "";
  const value = fixed ? "" : toText(prefix);
  const input = h("input.mono", { name: "key", value, required: true, autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
  input.setSelectionRange(value.length, value.length);
  const element = h("label.field", h("span", "Key", fixed && [" in ", h("span.mono", bytesText(fixed))]), input);
  return edit("New key", { element, read: () => fixed + fromText(input.value) }, null);
}

/** @type {(title: string, keyField: { element: HTMLElement, read: () => Bytes }, item: Api.Item | null) => Promise<void>} */
async function edit(title, keyField, item) {
  const original = item?.value ?? "";
  const field = valueField(original);
  const [conflict, action] = [h("div", { role: "alert" }), submitButton(item ? "Save" : "Create")];
  const lease = h("p.quiet", item?.lease && `The key keeps its lease ${item.lease}.`);
  /** The key and the item that a save replaces. They change once the user has been shown a conflict. */
  let base = { key: keyField.read(), item };

  async function submit() {
    const [key, value] = [keyField.read(), field.read()];
    if (key !== base.key) base = { key, item: null };
    if (!(await confirmSyntax(key, original, value))) return false;
    const { isDone, current } = await compareAndSwap(key, base.item, value);
    if (isDone) return true;
    const what = !current ? "has been deleted" : base.item ? "has changed" : "already exists";
    const when = current && [" (", stampText(current.stamp), ")"];
    const advice = current ? "Overwriting it makes these changes:" : "You can create it again.";
    const difference = current && (await diffView(key, { old: "now", draft: value }));
    fill(conflict, notice("warn", `Not saved: the key ${what}`, when, `. ${advice}`), difference);
    const withoutLease = item?.lease && "The key will have no lease, and will not expire.";
    fill(lease, current?.lease ? `The key keeps its lease ${current.lease}.` : withoutLease);
    action.textContent = current ? "Overwrite" : "Create";
    base = { key, item: current };
    return false;
  }

  const closed = new AbortController();
  addEventListener("beforeunload", (event) => field.isModified() && event.preventDefault(), { signal: closed.signal });
  const isSaved = await openDialog({
    title,
    style: "large",
    body: [keyField.element, field.element, lease, conflict],
    action,
    submit,
    mayCancel: () => !field.isModified() || ask("Discard your changes?", "The value has not been saved.", "Discard"),
  });
  closed.abort();
  if (!isSaved) return;
  announce([{ key: base.key, kind: base.item ? "updated" : "created" }]);
  navigate("key", base.key);
  toast("Saved ", h("span.mono", bytesText(base.key)));
}

/**
 * Resolves to whether `value` may be saved, and asks if it is broken JSON or YAML.
 * @type {(key: Bytes, original: Bytes, value: Bytes) => Promise<boolean>}
 */
async function confirmSyntax(key, original, value) {
  if (isJson(toReadable(value))) return true;
  if (isJson(toReadable(original))) return ask("Save invalid JSON?", "The value was valid JSON, and no longer is.", "Save anyway");
  const isNamedYaml = /\.ya?ml$/i.test(key);
  // Almost any text is valid YAML, so only several lines with fields or items count.
  const resemblesYaml = (original || value).match(/^[ \t]*([\w./-]+:|-)(?=\s|$)/gm)?.length > 1;
  // A check that fails must not prevent the save.
  const check = (text) => findYamlError(key, text).catch(() => null);
  const error = (isNamedYaml || resemblesYaml) && (await check(value));
  if (!error || (!isNamedYaml && (await check(original)))) return true;
  return ask("Save invalid YAML?", `Line ${error.line}: ${error.reason}.`, "Save anyway");
}

/** Returns the `element` that edits a value in a choice of notations, and functions to `read` it and to tell if it `isModified`. */
function valueField(original) {
  let notation;
  const area = h("textarea.mono", { name: "value", "aria-label": "Value", spellcheck: "false", autocapitalize: "off", oninput: () => describe() });
  const options = Object.entries(NOTATIONS).map(([value, { label }]) => h("option", { value }, label));
  const select = h("select", { "aria-label": "Notation", onchange: attempt(() => write(read(), select.value)) }, options);
  const file = h("input", { type: "file", hidden: true, onchange: attempt(loadFile) });
  const rewrite = (label, change) => button(label, attempt(() => replaceText(change(area.value))), { style: "plain" });
  const jsonButtons = [rewrite("Format", format), rewrite("Minify", minify)];
  const status = h("span.status");

  const read = () => NOTATIONS[notation].read(area.value);

  function write(bytes, name = notationFor(bytes)) {
    const text = NOTATIONS[name].write(bytes);
    if (text === null) throw new Error(`“${NOTATIONS[name].label}” cannot hold this value without changing it.`);
    select.value = notation = name;
    replaceText(text);
  }

  function replaceText(text) {
    area.value = text;
    area.setSelectionRange(0, 0);
    describe();
  }

  async function loadFile() {
    const [chosen] = file.files;
    if (chosen?.size > VALUE_BYTES_MAX) throw new Error(`A value has at most ${size(VALUE_BYTES_MAX)}.`);
    if (chosen) write(fromArray(new Uint8Array(await chosen.arrayBuffer())));
    file.value = "";
  }

  /** Wraps an action, so that its error appears in the status line. */
  function attempt(action) {
    return async () => {
      try {
        await action();
      } catch (error) {
        select.value = notation;
        fill(status, h("span.bad", error.message));
      }
    };
  }

  function describe() {
    const isText = ["json", "text", "crlf"].includes(notation);
    const isValid = isText && isJson(area.value);
    for (const control of jsonButtons) control.hidden = !isValid || notation === "json";
    const json = isValid ? " · valid JSON" : isText && /^\s*[[{]/.test(area.value) && [" · ", h("span.warn", "not valid JSON")];
    attempt(() => fill(status, size(read().length), json))();
  }

  function isModified() {
    try {
      return read() !== original;
    } catch {
      return true;
    }
  }

  write(original);
  const upload = button("Load a file", () => file.click(), { style: "plain" });
  const element = h("div.editor", area, h("div.toolbar", h("div.actions", select, jsonButtons, upload, file), status));
  return { element, read, isModified };
}
