import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { ByteString } from "../../base/byte-string.ts";
import { Alert } from "./alert.tsx";
import { editableText, formatCount, formatSize, preview, readable, utf8Of } from "./format.ts";
import { useAction } from "./hooks.ts";
import { readHistory, writeKey, type History, type Version } from "./store.ts";

const PAGE_VERSIONS = 5;

/** The content of the text field. */
interface Draft {
  readonly text: string;
  readonly isBase64: boolean;
  /** The version that it was made from. */
  readonly source: Version | null;
}

function draftOf(source: Version | null): Draft {
  const value = source?.value ?? "";
  const text = editableText(value);
  return { text: text ?? btoa(value), isBase64: text === null, source };
}

function valueOf({ text, isBase64 }: Draft): ByteString {
  try {
    return isBase64 ? atob(text) : utf8Of(text);
  } catch (cause) {
    throw new Error("The value is not valid base64.", { cause });
  }
}

/** Focuses an element when it appears. On a phone, this also scrolls to it. */
function useFocus<E extends HTMLElement>() {
  const element = useRef<E>(null);
  useLayoutEffect(() => element.current?.focus(), []);
  return element;
}

interface KeyEditorProps {
  readonly name: ByteString;
  /** The last change of the key that the page has seen. */
  readonly latestRevision: number;
  readonly mayWrite: boolean;
  /** null: the key was deleted. */
  readonly onWritten: (key: ByteString | null) => void;
}

/** Never replaces the text by itself, and never overwrites a version that the user has not seen. */
export function KeyEditor({ name, latestRevision, mayWrite, onWritten }: KeyEditorProps) {
  const heading = useFocus<HTMLHeadingElement>();
  const [history, setHistory] = useState<History | null>(null);
  const [draft, setDraft] = useState(draftOf(null));
  const { isRunning, error, run } = useAction();
  const current = history?.versions[0] ?? null;
  const isOutdated = !isRunning && current !== null && latestRevision > current.revision;

  const load = async (): Promise<void> => {
    const loaded = await readHistory(name, [], PAGE_VERSIONS);
    setHistory(loaded);
    setDraft(draftOf(loaded.versions[0] ?? null));
  };
  const loadOlder = async (): Promise<void> =>
    setHistory(await readHistory(name, history?.versions ?? [], PAGE_VERSIONS));
  const save = async (): Promise<void> => {
    await writeKey(name, valueOf(draft), current);
    onWritten(name);
    await load();
  };
  const remove = async (): Promise<void> => {
    if (!confirm(`Delete ${readable(name)}?`)) return;
    await writeKey(name, null, current);
    onWritten(null);
  };
  useLayoutEffect(() => run(load), []);

  return (
    <section class="card stack" aria-label="Editor">
      <div>
        <h2 ref={heading} class="mono" tabIndex={-1}>
          {readable(name)}
        </h2>
        <p class="muted small" role="status">
          {history === null ? "Loading…" : describeVersion(draft.source)}
        </p>
      </div>
      {history !== null && (
        <label class="field">
          {draft.isBase64 ? "Value in base64, because it is not plain text" : "Value"}
          <textarea
            class="mono"
            rows={7}
            spellcheck={false}
            readOnly={!mayWrite}
            value={draft.text}
            onInput={(event) => setDraft({ ...draft, text: event.currentTarget.value })}
          />
        </label>
      )}
      {isOutdated && error === null && (
        <p class="notice warning" role="status">
          Another client has changed this key. Reload to see it.
        </p>
      )}
      <Alert error={error} />
      <div class="row">
        {mayWrite && history !== null && (
          <button class="primary" aria-disabled={isRunning} onClick={() => run(save)}>
            {draft.source === current ? "Save" : "Restore"}
          </button>
        )}
        <button aria-disabled={isRunning} onClick={() => run(load)}>
          Reload
        </button>
        <span class="grow" />
        {mayWrite && current !== null && (
          <button class="bad" aria-disabled={isRunning} onClick={() => run(remove)}>
            Delete
          </button>
        )}
      </div>
      {current !== null && <h3>History</h3>}
      <ol class="lines choices">
        {history?.versions.map((version) => (
          <li key={version.revision}>
            <button aria-current={version === draft.source} onClick={() => setDraft(draftOf(version))}>
              <span class="grow mono clipped">{preview(version.value)}</span>
              <span class="muted">revision {formatCount(version.revision)}</span>
            </button>
          </li>
        ))}
      </ol>
      {history?.older === "available" && (
        <button aria-disabled={isRunning} onClick={() => run(loadOlder)}>
          Show older versions
        </button>
      )}
      {history?.older === "compacted" && <p class="muted small">Older versions were compacted.</p>}
    </section>
  );
}

function describeVersion(shown: Version | null): string {
  if (shown === null) return "This key does not exist.";
  const { version, revision, value, lease } = shown;
  const facts = `Version ${formatCount(version)} · revision ${formatCount(revision)} · ${formatSize(value.length)}`;
  return lease === "0" ? facts : `${facts} · lease ${BigInt(lease).toString(16)}`;
}

interface NewKeyProps {
  readonly prefix: string;
  /** null: the user has cancelled. */
  readonly onDone: (key: ByteString | null) => void;
}

export function NewKey({ prefix, onDone }: NewKeyProps) {
  const input = useFocus<HTMLInputElement>();
  const [key, setKey] = useState(prefix);
  const [value, setValue] = useState("");
  const { isRunning, error, run } = useAction();
  const submit = (event: Event): void => {
    event.preventDefault();
    run(async () => {
      await writeKey(utf8Of(key), utf8Of(value), null);
      onDone(utf8Of(key));
    });
  };
  return (
    <form class="card stack" onSubmit={submit}>
      <h2>New key</h2>
      <label class="field">
        Key
        <input
          ref={input}
          class="mono"
          autocapitalize="none"
          spellcheck={false}
          required
          value={key}
          onInput={(event) => setKey(event.currentTarget.value)}
        />
      </label>
      <label class="field">
        Value
        <textarea
          class="mono"
          rows={7}
          spellcheck={false}
          value={value}
          onInput={(event) => setValue(event.currentTarget.value)}
        />
      </label>
      <Alert error={error} />
      <div class="row">
        <button class="primary" aria-disabled={isRunning}>
          Create
        </button>
        <button type="button" onClick={() => onDone(null)}>
          Cancel
        </button>
      </div>
    </form>
  );
}
