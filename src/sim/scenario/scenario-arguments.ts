import type { Entry, LogIndex, Payload, MemberId, Term } from "../../engine/raft/entry.ts";
import { textCommand } from "./text-command.ts";

/** Selects in-flight messages by sender and receiver. `nthMessage` picks one of those messages, counting from 1. */
export interface LinkSelector {
  readonly senders: readonly MemberId[] | "all";
  readonly receivers: readonly MemberId[] | "all";
  readonly nthMessage: number | null;
}

/** The arguments of a scenario command: positional ones, which are consumed in order, and `name=value` pairs. */
export class ScenarioArguments {
  readonly #positionalArguments: string[];
  readonly #namedArguments: Map<string, string>;

  constructor(words: readonly string[]) {
    this.#positionalArguments = words.filter((word) => !isNamedArgument(word));
    this.#namedArguments = new Map(
      words.filter(isNamedArgument).map((word) => {
        const at = word.indexOf("=");
        return [word.slice(0, at), word.slice(at + 1)];
      }),
    );
  }

  /** Consumes the next positional argument. Returns null if none is left. */
  takeOptionalPositional(): string | null {
    return this.#positionalArguments.shift() ?? null;
  }

  takeRequiredPositional(what: string): string {
    return this.takeOptionalPositional() ?? fail(`expected ${what}`);
  }

  takeRest(): readonly string[] {
    return this.#positionalArguments.splice(0);
  }

  /** Takes the value of `name=value`, or returns null. */
  takeNamed(name: string): string | null {
    const value = this.#namedArguments.get(name) ?? null;
    this.#namedArguments.delete(name);
    return value;
  }

  /** Throws if an argument is left over. Call it after the command has consumed all arguments that it knows. */
  rejectUnused(): void {
    const [left] = [...this.#positionalArguments, ...this.#namedArguments.keys()];
    if (left !== undefined) fail(`"${left}" is not expected here`);
  }
}

function isNamedArgument(word: string): boolean {
  return word.includes("=");
}

/** A mistake in a scenario. */
class ScenarioError extends Error {
  override readonly name = "ScenarioError";
}

export function fail(message: string): never {
  throw new ScenarioError(message);
}

export function parseScenarioNumber(text: string): number {
  return /^\d+$/.test(text) ? Number(text) : fail(`"${text}" is not a number`);
}

/** Parses `1` or `0,2,3`. */
export function parseServerIds(text: string): readonly MemberId[] {
  return text.split(",").map(parseScenarioNumber);
}

/** Parses `3(2)`, an index and a term. */
export function parseLogPosition(text: string): readonly [LogIndex, Term] {
  const [, index, term] = /^(\d+)\((\d+)\)$/.exec(text) ?? fail(`"${text}" is not index(term)`);
  return [parseScenarioNumber(index ?? ""), parseScenarioNumber(term ?? "")];
}

/** Parses FROM->TO, such as `0->1`, `0->1,2` or `*->1`. `0->1:2` selects only the second message in flight from 0 to 1. */
export function parseLinkSelector(text: string): LinkSelector {
  const [, from, to, nth] =
    /^([\d,]+|\*)->([\d,]+|\*)(?::(\d+))?$/.exec(text) ?? fail(`"${text}" is not a link`);
  return {
    senders: parseIdsOrWildcard(from),
    receivers: parseIdsOrWildcard(to),
    nthMessage: nth === undefined ? null : parseScenarioNumber(nth),
  };
}

function parseIdsOrWildcard(ids: string | undefined): readonly MemberId[] | "all" {
  return ids === undefined || ids === "*" ? "all" : parseServerIds(ids);
}

/**
 * Parses a list such as `1,1:x,2:-` into the log entries that follow `index`. Each item is `term` or `term:command`.
 * The command `-` stands for a no-op.
 */
export function parseEntriesAfter(index: LogIndex, text: string): readonly Entry[] {
  return text.split(",").map((word, at) => {
    const [, term = "", name = ""] = /^(\d+)(?::(\S+))?$/.exec(word) ?? fail(`"${word}" is not an entry`);
    const payload: Payload = name === "-" ? { kind: "noop" } : textCommand(name);
    return { index: index + 1 + at, term: parseScenarioNumber(term), payload };
  });
}
