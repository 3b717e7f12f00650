import { keyToBuffer } from "../../../backup/undo/cluster-history-source.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { pluralize } from "../../../base/format.ts";
import { keyToText } from "../../shared/keys.ts";

/** Lists the keys that an import or an export has left out. `which` gives the reason. */
export function skippedKeyLines(keys: ReadonlySet<ByteString>, which: string): readonly string[] {
  if (keys.size === 0) return [];
  const heading = `skipped ${pluralize(keys.size, "key")} ${which}:`;
  return [heading, ...Array.from(keys, (key) => `  ${keyToText(keyToBuffer(key))}`)];
}
