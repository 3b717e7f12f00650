import { integerReader } from "../../../base/config/value-reader.ts";
import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { booleanFlag, option, optionalArgument } from "../../shared/command.ts";
import { printKeys } from "../../shared/key-listing.ts";
import { argumentBytes, BASE64_OPTION } from "../../shared/keys.ts";
import { UsageError } from "../../shared/result.ts";
import { utf8TextReader } from "../../shared/values.ts";
import { openPointInTimeSource, POINT_IN_TIME_OPTIONS } from "./past-options.ts";

export const listCommand = defineClientCommand({
  name: "list",
  summary: "List keys and values",
  details:
    "All of them are from the same moment. A terminal shows the beginning of long values. A pipe or a file gets the exact " +
    "key, a tab, the exact value and a newline. For values that may have newlines, use --json. Then each key is a line " +
    'of JSON: {"key":"…","value":"…","revision":5}. A leased key also has "lease". "raftkv import" reads these lines.',
  arguments: { PREFIX: optionalArgument(utf8TextReader, "Only keys that begin with this") },
  options: {
    prefix: option("TEXT", utf8TextReader, "The same as PREFIX"),
    limit: option("N", integerReader(1, 1_000_000_000), "Print at most this many keys"),
    "keys-only": booleanFlag("Print no values"),
    ...POINT_IN_TIME_OPTIONS,
    ...BASE64_OPTION,
  },
  usesEtcdctlVariables: ({ from }) => from === null,
  defaultTimeoutSeconds: 5,
  examples: ["list", "list /services/ --keys-only", "list /services/ --at 14:05"],
  async run(values) {
    const { PREFIX, prefix, limit, "keys-only": keysOnly, base64, json } = values;
    if (PREFIX !== null && prefix !== null) throw new UsageError("PREFIX and --prefix exclude each other");
    const range = prefixKeyRange(argumentBytes(PREFIX ?? prefix ?? "", base64).toString("latin1"));
    await using cleanup = new AsyncDisposableStack();
    const { historySource, revision, extraJsonFields } = await openPointInTimeSource(values, cleanup);
    return await printKeys(
      historySource,
      { range, revision, limit: limit ?? Infinity, keysOnly },
      json,
      extraJsonFields,
    );
  },
});
