import { loadSnapshot } from "../../engine/storage/snapshot-file.ts";
import { formatLine } from "./json-lines.ts";

/** How many characters are yielded at a time. */
const PART_LENGTH = 65_536;

/** Yields the keys and values of a snapshot as JSON lines, many at a time. Rejects as loadSnapshot. */
export async function* exportLines(
  chunks: AsyncIterable<Uint8Array>,
  onKey: () => void = () => {},
): AsyncGenerator<string> {
  const { store } = (await loadSnapshot("the leader's snapshot", chunks)).state;
  let lines = "";
  for (const name of store.keys({ start: "", end: null })) {
    const version = store.get(name);
    if (version === null) continue;
    const { key, value, lease } = version;
    onKey();
    lines += formatLine({ key, value, ttl: store.leases.get(lease)?.ttlSeconds ?? null });
    if (lines.length < PART_LENGTH) continue;
    yield lines;
    lines = "";
  }
  if (lines !== "") yield lines;
}
