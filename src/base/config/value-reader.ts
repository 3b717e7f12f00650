/** Parsers for the values of settings in config.ini and of command-line flags. */
import { isIP } from "node:net";

export interface ValueReader<T> {
  /** A phrase such as "an integer from 1 to 9". Error messages put it after "expected" or "must be". */
  readonly expected: string;
  /** Whether the text is a list with commas. A flag with such a value may be repeated. */
  readonly isList?: true;
  /** Parses `text`, or returns null if it is invalid. */
  read(text: string): T | null;
}

/** The highest server id for which base_port + id can be a valid port. */
export const MAX_SERVER_ID = 65_534;

/** A whole number from `min` to `max` in plain decimal digits. */
export function integerReader(min: number, max: number): ValueReader<number> {
  return {
    expected: `an integer from ${min} to ${max}`,
    read(text) {
      if (!/^(?:0|[1-9]\d*)$/.test(text)) return null;
      const value = Number(text);
      return value >= min && value <= max ? value : null;
    },
  };
}

export const portReader = integerReader(1, 65_535);

export const serverIdReader = integerReader(0, MAX_SERVER_ID);

export const serverIdsReader: ValueReader<readonly number[]> = {
  expected: `distinct ids from 0 to ${MAX_SERVER_ID}, separated by commas, such as 0,1,2`,
  read(text) {
    const parts = text.split(",").map((part) => serverIdReader.read(part.trim()));
    const ids = new Set(parts.filter((id) => id !== null));
    return ids.size === parts.length ? [...ids] : null;
  },
};

export function oneOf<const T extends string>(choices: readonly T[]): ValueReader<T> {
  return {
    expected: `one of ${choices.join(", ")}`,
    read: (text) => choices.find((choice) => choice === text) ?? null,
  };
}

/** Parses a host to listen on. */
export const listenHostReader: ValueReader<string> = {
  expected: "an IPv4 address, an IPv6 address without brackets, or localhost",
  read: (text) => (text === "localhost" || isIP(text) !== 0 ? text : null),
};

export const booleanReader: ValueReader<boolean> = {
  expected: "true or false",
  read(text) {
    if (/^(?:true|yes|on|1)$/i.test(text)) return true;
    return /^(?:false|no|off|0)$/i.test(text) ? false : null;
  },
};

/** Wraps a reader that expects lower case, so that it accepts any case. */
export function caseInsensitive<T>(reader: ValueReader<T>): ValueReader<T> {
  return {
    expected: reader.expected,
    read: (text) => reader.read(text) ?? reader.read(text.toLowerCase()),
  };
}

const UNIT_MS: Readonly<Record<string, number>> = {
  ns: 1e-6,
  us: 1e-3,
  µs: 1e-3,
  μs: 1e-3,
  ms: 1,
  s: 1000,
  m: 60_000,
  h: 3_600_000,
};
const DURATION_PART_REGEX = /(\d+\.?\d*|\.\d+)([nuµμm]?s|m|h)/g;

/** Parses a duration in Go's syntax, such as "1h30m", into milliseconds. */
export const goDurationMsReader: ValueReader<number> = {
  expected: "a duration such as 500ms, 5s or 10m0s",
  read(text) {
    const unsigned = text.replace(/^\+/, "");
    if (unsigned !== "0" && (unsigned === "" || unsigned.replaceAll(DURATION_PART_REGEX, "") !== ""))
      return null;
    const parts = [...unsigned.matchAll(DURATION_PART_REGEX)];
    return parts.reduce((sum, [, count, unit = ""]) => sum + Number(count) * (UNIT_MS[unit] ?? 0), 0);
  },
};
