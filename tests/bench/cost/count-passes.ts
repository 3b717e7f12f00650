/**
 * Counts the bytes that a member hands to the runtime's functions. passes.py loads this file into an executable with `--preload`, and
 * gets the sums as a line of JSON after each SIGURG. Loops in JavaScript and copies inside the runtime are not seen.
 */
import fs from "node:fs";

const counts = { copied: 0, summed: 0, escaped: 0 };

type Method = (this: unknown, ...args: unknown[]) => unknown;
type BytesOf = (result: unknown, args: readonly unknown[]) => number;

/** Returns a function that calls `original`, and adds its bytes to a count. */
function counting(original: Method, pass: keyof typeof counts, bytesOf: BytesOf): Method {
  return function (...args) {
    const result = original.apply(this, args);
    counts[pass] += bytesOf(result, args);
    return result;
  };
}

function count(owner: object, names: readonly string[], pass: keyof typeof counts, bytesOf: BytesOf): void {
  for (const name of names)
    Object.defineProperty(owner, name, { value: counting(Reflect.get(owner, name), pass, bytesOf) });
}

const lengthOf = (bytes: unknown): number => (bytes as ArrayLike<unknown>).length;
const lengthOfFirst: BytesOf = (_, [first]) => lengthOf(first);

count(Buffer.prototype, ["copy", "write", "latin1Write"], "copied", Number);
count(Buffer.prototype, ["toString", "latin1Slice"], "copied", lengthOf);
count(Uint8Array.prototype, ["set"], "copied", lengthOfFirst);
count(Uint8Array.prototype, ["slice"], "copied", lengthOf);
count(Buffer, ["concat", "copyBytesFrom"], "copied", lengthOf);
count(Buffer, ["from"], "copied", (result, [source]) =>
  source instanceof ArrayBuffer ? 0 : lengthOf(result),
);
// An import would fix the exports of the module before they are replaced.
count(process.getBuiltinModule("node:zlib"), ["crc32"], "summed", lengthOfFirst);

// The function of storage/log/vector-escape.ts.
WebAssembly.Instance = new Proxy(WebAssembly.Instance, {
  construct(Instance, [module]): WebAssembly.Instance {
    const { exports } = new Instance(module);
    const escape = counting(
      exports["escape"] as Method,
      "escaped",
      (_, [from, end]) => Number(end) - Number(from),
    );
    return { exports: { ...exports, escape } };
  },
});

process.on("SIGURG", () => fs.writeSync(1, `passes ${process.pid} ${JSON.stringify(counts)}\n`));
