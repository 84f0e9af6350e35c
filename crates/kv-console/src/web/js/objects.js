// The readable forms of the Kubernetes objects that the node has sent, so that any view of a value can look them up.

/** Enough for a page with several open diffs. */
const REMEMBERED_MAX = 64;

/** @type {Map<Bytes, Api.KubernetesObject>} */
const objects = new Map();

/** @type {(value: Bytes, object: Api.KubernetesObject) => void} */
export function rememberObject(value, object) {
  objects.delete(value);
  objects.set(value, object);
  if (objects.size > REMEMBERED_MAX) objects.delete(objects.keys().next().value);
}

/**
 * Returns the text of an object, or null for any other value.
 * @type {(value: Bytes | null, showsSecrets: boolean) => string | null}
 */
export function objectText(value, showsSecrets) {
  const object = objects.get(value);
  return (showsSecrets ? object?.with_secrets : null) ?? object?.text ?? null;
}

/** @type {(value: Bytes | null) => boolean} */
export const hasSecrets = (value) => Boolean(objects.get(value)?.with_secrets);
