// The dialog that creates and edits a key.

import { compareAndSwap, findYamlError } from "./api.js";
import { displayParts, fromArray, fromText, toReadable, toText } from "./bytes.js";
import { openDialog, Question, submitButton, toast } from "./dialog.js";
import { diffView } from "./diff_view.js";
import { fill, h } from "./dom.js";
import { size } from "./format.js";
import { format, isJson, minify, syntaxError } from "./json.js";
import { announce } from "./live.js";
import { NOTATIONS, notationFor } from "./notations.js";
import { navigate } from "./routes.js";
import { button, bytesText, notice, stampText } from "./widgets.js";

/** The largest value that any node accepts. */
const VALUE_BYTES_MAX = 16 << 20;
const KUBERNETES_WARNING =
  "This object is stored in a binary format, so the console can edit it only as hexadecimal bytes, and nothing validates the result. " +
  "One wrong byte can keep the API server from listing any object of this kind. Use kubectl edit instead.";
const SECRET_WARNING = "The editor shows the data of this Secret unmasked.";

/**
 * Edits `item`, or creates the key if it is null.
 * @type {(key: Bytes, item: Api.Item | null) => Promise<void>}
 */
export async function editKey(key, item) {
  const isEncoded = ["k8s\0", "k8s:enc:"].some((magic) => item?.value.startsWith(magic));
  const warnings = [isEncoded && KUBERNETES_WARNING, item?.object?.with_secrets && SECRET_WARNING].filter(Boolean);
  if (warnings.length) {
    const [body, action] = [warnings.map((text) => h("p", text)), submitButton("Edit the bytes", "danger")];
    if (!(await openDialog({ title: "Edit the bytes of a Kubernetes object?", body, action }))) return;
  }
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
  const lease = h("p.quiet", item?.lease && `The key keeps its lease ${item.lease}.`);

  /**
   * Saves the value, or returns a question. Each answer holds only for what its question was about.
   * @param {AbortSignal} signal
   * @param {{ broken?: Bytes, replaced?: { key: Bytes, item: Api.Item | null } }} answers
   */
  async function save(signal, answers = {}) {
    const [key, value] = [keyField.read(), field.read()];
    const problem = value !== answers.broken && (await syntaxProblem(key, original, value, signal));
    if (problem) return new Question(notice("warn", problem), "Save anyway", (signal) => save(signal, { ...answers, broken: value }));

    const seen = answers.replaced?.key === key ? answers.replaced.item : item;
    const { isWritten, current } = await compareAndSwap(key, seen, value, signal);
    if (!isWritten && current?.value !== value) {
      const content = await describeConflict(key, seen, current, value, signal);
      const replaced = { key, item: current };
      fill(lease, current?.lease ? `The key keeps its lease ${current.lease}.` : item?.lease && "The key will have no lease, and will not expire.");
      const label = current ? "Overwrite" : seen?.lease ? "Create without a lease" : "Create it again";
      return new Question(content, label, (signal) => save(signal, { broken: value, replaced }));
    }
    announce([{ key, kind: seen ? "updated" : "created" }]);
    navigate("key", key);
    toast(isWritten ? "Saved " : "Already saved: ", h("span.mono", bytesText(key)));
  }

  const [body, action] = [[keyField.element, field.element, lease], submitButton(item ? "Save" : "Create")];
  await openDialog({ title, style: "large", body, action, submit: save, effect: "saved", isModified: field.isModified });
}

/** @type {(key: Bytes, seen: Api.Item | null, current: Api.Item | null, draft: Bytes, signal: AbortSignal) => Promise<Child>} */
async function describeConflict(key, seen, current, draft, signal) {
  if (!current) return notice("warn", "Not saved: the key has been deleted.");
  const what = `Not saved: the key ${seen ? "has changed" : "already exists"} (`;
  const difference = await diffView(key, { old: "now", draft }, { signal });
  return [notice("warn", what, stampText(current.stamp), "). Overwriting it makes these changes:"), difference];
}

/**
 * Resolves to a warning if `value` is broken JSON or YAML.
 * @type {(key: Bytes, original: Bytes, value: Bytes, signal: AbortSignal) => Promise<string | null>}
 */
async function syntaxProblem(key, original, value, signal) {
  if (isJson(toReadable(value))) return null;
  if (/\.json$/i.test(key) || isJson(toReadable(original))) {
    const error = syntaxError(toReadable(value) ?? "");
    if (error) return `Save invalid JSON? ${error}.`;
    return isJson(toReadable(original)) ? "The value was a JSON object or array, and this is neither." : null;
  }
  const isNamedYaml = /\.ya?ml$/i.test(key);
  // Almost any text is valid YAML, so only several lines with fields or items count.
  const resemblesYaml = (original || value).match(/^[ \t]*([\w./-]+:|-)(?=\s|$)/gm)?.length > 1;
  try {
    const error = (isNamedYaml || resemblesYaml) && (await findYamlError(key, value, signal));
    if (!error || (!isNamedYaml && (await findYamlError(key, original, signal)))) return null;
    return `Save invalid YAML? Line ${error.line}: ${error.reason}.`;
  } catch (error) {
    // The check takes far more memory than the write, so an overloaded node may still accept the value.
    if (error.status !== 503) throw error;
    return `The value could not be checked as YAML: ${error.message}.`;
  }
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
    file.value = "";
    if (chosen?.size > VALUE_BYTES_MAX) throw new Error(`A value has at most ${size(VALUE_BYTES_MAX)}.`);
    if (chosen) write(fromArray(new Uint8Array(await chosen.arrayBuffer())));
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
