/** Counts and sizes, as people type and read them. */
import type { ValueReader } from "./value-reader.ts";

const DECIMAL_SIZE_UNITS = [
  ["TB", 1e12],
  ["GB", 1e9],
  ["MB", 1e6],
  ["kB", 1e3],
] as const;
const BINARY_SIZE_UNITS = [
  ["TiB", 2 ** 40],
  ["GiB", 2 ** 30],
  ["MiB", 2 ** 20],
  ["KiB", 2 ** 10],
] as const;

export const countLimitReader: ValueReader<number> = {
  expected: "a whole number, such as 200, 100000 or 100k",
  read: (text) => (/[bi]$/i.test(text) ? null : parseNumberWithUnit(text, false)),
};

export const sizeLimitReader: ValueReader<number> = {
  expected: "a number of bytes, such as 4096, 20MB, 1.5GB or 1GiB",
  read: (text) => parseNumberWithUnit(text, true),
};

/**
 * Parses an amount such as "1.5GB" into an integer, or returns null. A fractional result is invalid, unless `isRounded`
 * is set and the text has a unit.
 */
function parseNumberWithUnit(text: string, isRounded: boolean): number | null {
  const [, digits, letter, binary] = /^(\d+(?:_\d{3})*(?:\.\d+)?) ?(?:([kmgt])(i)?)?b?$/i.exec(text) ?? [];
  if (digits === undefined) return null;
  const power = letter === undefined ? 0 : "kmgt".indexOf(letter.toLowerCase()) + 1;
  const number = digits.replaceAll("_", "");
  const exact = binary === undefined ? Number(`${number}e${3 * power}`) : Number(number) * 1024 ** power;
  const amount = isRounded && power > 0 ? Math.round(exact) : exact;
  return Number.isSafeInteger(amount) ? amount : null;
}

/** Formats a size, rounded to three significant digits, such as "12.3 MB". */
export function formatSize(bytes: number): string {
  const rounded = Number(bytes.toPrecision(3));
  const [unit, size] = DECIMAL_SIZE_UNITS.find(([, each]) => rounded >= each) ?? ["B", 1];
  return `${rounded / size} ${unit}`;
}

/** Formats a size in decimal or binary units, whichever is exact with two decimals. If neither is, the size is rounded. */
export function formatSizeLimit(bytes: number): string {
  const fitting = [DECIMAL_SIZE_UNITS, BINARY_SIZE_UNITS].flatMap((units) =>
    units.filter(([, size]) => bytes >= size).slice(0, 1),
  );
  const [unit, size] = fitting.find(([, each]) => (100 * bytes) % each === 0) ?? fitting[0] ?? ["B", 1];
  return `${Number((bytes / size).toFixed(2))} ${unit}`;
}
