/**
 * Stops an executable for Linux from raising its limit on open files: `bun src/release/keep-file-limit.ts EXECUTABLE`.
 *
 * Bun raises the soft limit before any JavaScript runs, keeps no copy of the old one, and has no setting against that.
 * The command of `raftkv lock` could then never get its caller's limit. So this renames the runtime's import of
 * setrlimit(2) to getrlimit(2), which has the same signature. cli/shared/process/open-file-limit.ts raises the limit.
 */
import { readFileSync, writeFileSync } from "node:fs";

const ELF_MAGIC = "\u007FELF";
const SHT_DYNSYM = 11;
const IMPORT = "\0setrlimit\0";

const [path = ""] = process.argv.slice(2);
const executable = readFileSync(path);
if (executable.toString("latin1", 0, ELF_MAGIC.length) === ELF_MAGIC) {
  const names = dynamicSymbolNames(executable);
  const at = names.indexOf(IMPORT);
  if (at === -1)
    throw new Error(`${path} does not import setrlimit: see whether this Bun still raises the limit`);
  names.write("\0getrlimit\0", at);
  writeFileSync(path, executable);
}

/** Returns the string table of the dynamic symbols, as a view of a 64-bit, little-endian ELF file. */
function dynamicSymbolNames(elf: Buffer): Buffer {
  const sections = Array.from({ length: elf.readUInt16LE(0x3c) }, (_, index) => {
    const header = elf.subarray(Number(elf.readBigUInt64LE(0x28)) + index * elf.readUInt16LE(0x3a));
    return {
      type: header.readUInt32LE(0x04),
      offset: Number(header.readBigUInt64LE(0x18)),
      size: Number(header.readBigUInt64LE(0x20)),
      link: header.readUInt32LE(0x28),
    };
  });
  const names = sections[sections.find(({ type }) => type === SHT_DYNSYM)?.link ?? -1];
  if (names === undefined) throw new Error(`${path} has no dynamic symbols`);
  return elf.subarray(names.offset, names.offset + names.size);
}
