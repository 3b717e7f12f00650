import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { ByteString } from "../../../base/byte-string.ts";
import { formatObjectFields, parseKubernetesValue } from "./stored-object.ts";

interface ObjectViewProps {
  readonly value: ByteString;
  /**
   * The other side of the diff, if `children` render a diff of `value`. The diff is hidden at first if either side is a
   * Kubernetes Secret.
   */
  readonly diffBaseValue?: ByteString;
  /** The view of the raw value. For a Secret, it is hidden until the user reveals the data. */
  readonly children: ComponentChildren;
}

/** Renders `children`. If the value is a Kubernetes object, its kind and decoded fields are shown above them. */
export function ObjectView({ value, diffBaseValue = "", children }: ObjectViewProps) {
  const [isRevealed, setRevealed] = useState(false);
  const object = useMemo(() => parseKubernetesValue(value), [value]);
  const isOtherSecret = useMemo(
    () => parseKubernetesValue(diffBaseValue)?.isSecret === true,
    [diffBaseValue],
  );
  const outline = useMemo(
    () => (object === null ? "" : formatObjectFields(object, isRevealed)),
    [object, isRevealed],
  );
  const hasSecret = object?.isSecret === true || isOtherSecret;
  return (
    <>
      {object !== null && (
        <p>
          <span class="badge accent">Kubernetes</span> <strong>{object.title}</strong>{" "}
          <span class="muted small">{object.format}</span>
        </p>
      )}
      {outline !== "" && (
        <pre class="difference mono" tabIndex={0}>
          {outline}
        </pre>
      )}
      {hasSecret && (
        <div class="row">
          <button onClick={() => setRevealed(!isRevealed)}>
            {isRevealed ? "Hide" : "Show"} the secret data
          </button>
        </div>
      )}
      {(isRevealed || !hasSecret) && children}
    </>
  );
}
