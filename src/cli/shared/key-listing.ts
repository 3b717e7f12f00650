import { RaftKvError } from "../../base/errors.ts";
import type { EtcdClient, EtcdKeyValue } from "../../client/etcd-client.ts";
import { MAX_MESSAGE_BYTES } from "../../net/wire/definition.ts";
import { keyToJson, keyToText, rangeFields, valueToText } from "./keys.ts";
import { done, type CommandResult } from "./result.ts";
import { renderTable } from "./table.ts";
import { printText } from "./terminal.ts";

/** For each page the server counts all keys that are left, so larger pages are faster. A message may have twice as much. */
const PAGE_BYTES = MAX_MESSAGE_BYTES / 2;
/** At most what a key takes in a message beside its bytes and its value. */
const OVERHEAD_BYTES = 64;
/** The number of keys of the first page, and how many times more the next page may have. */
const GROWTH = 8;

export interface Listing {
  readonly prefix: Buffer;
  /** null: all keys. */
  readonly limit: number | null;
  readonly keysOnly: boolean;
  /** Whether any one server may answer, with what it has. */
  readonly serializable: boolean;
}

/** Prints keys in their order, all from the same moment: a table, or a line of JSON for each. */
export async function printKeys(client: EtcdClient, listing: Listing, json: boolean): Promise<CommandResult> {
  const { keysOnly } = listing;
  const rows: (readonly string[])[] = [];
  for await (const page of pagesOf(client, listing)) {
    if (!json) rows.push(...page.map((pair) => cellsOf(pair, keysOnly)));
    else if (!(await printText(page.map((pair) => jsonLine(pair, keysOnly)).join("")))) break;
  }
  if (json) return { kind: "done", exitCode: 0, output: { stdout: null, stderr: null, json: null } };
  return done(renderTable(keysOnly ? ["KEY"] : ["KEY", "VALUE"], rows), {});
}

async function* pagesOf(
  client: EtcdClient,
  { prefix, limit, keysOnly, serializable }: Listing,
): AsyncGenerator<readonly EtcdKeyValue[]> {
  const { key: start, range_end } = rangeFields(prefix, true);
  let [key, left, pageKeys] = [start, limit ?? Infinity, GROWTH];
  // Every page reads the revision of the first one.
  let revision = "0";
  while (left > 0) {
    const page = {
      key,
      range_end,
      limit: Math.min(pageKeys, left),
      revision,
      keys_only: keysOnly,
      serializable,
    };
    let response;
    try {
      response = await client.call("KV/Range", page);
    } catch (error) {
      // The response may have been too large for one message.
      const isFinal = !(error instanceof RaftKvError) || error.code !== "invalidArgument" || pageKeys === 1;
      if (isFinal) throw error;
      pageKeys = Math.ceil(pageKeys / GROWTH);
      continue;
    }
    yield response.kvs;
    const last = response.kvs.at(-1);
    if (last === undefined || !response.more) return;
    key = Buffer.concat([last.key, Buffer.of(0)]);
    left -= response.kvs.length;
    const bytes = response.kvs.reduce(
      (sum, pair) => sum + pair.key.length + pair.value.length + OVERHEAD_BYTES,
      0,
    );
    pageKeys = Math.min(Math.ceil((response.kvs.length * PAGE_BYTES) / bytes), pageKeys * GROWTH);
    if (revision === "0") ({ revision } = response.header);
  }
}

function cellsOf({ key, value }: EtcdKeyValue, keysOnly: boolean): readonly string[] {
  return keysOnly ? [keyToText(key)] : [keyToText(key), valueToText(value)];
}

function jsonLine({ key, value, mod_revision }: EtcdKeyValue, keysOnly: boolean): string {
  const pair = keysOnly ? { key: keyToJson(key) } : { key: keyToJson(key), value: keyToJson(value) };
  return `${JSON.stringify({ ...pair, revision: Number(mod_revision) })}\n`;
}
