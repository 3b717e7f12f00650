/**
 * Decides whether a command uses RAFTKV_TLS, RAFTKV_USER and RAFTKV_PASSWORD. They belong to the cluster at
 * RAFTKV_ADDRESS, and never to the one that the ETCDCTL_* variables describe.
 */
import { existsSync } from "node:fs";
import type { RawCommandLineOptions } from "../command.ts";
import { UsageError } from "../result.ts";
import { printNotice } from "../terminal.ts";
import { findAddressOutside } from "./address-lists.ts";

/** The options that have a variable, each with the flags that override it. */
const OVERRIDING_FLAGS: Readonly<Record<string, readonly string[]>> = {
  tls: ["tls", "cacert", "cert", "key"],
  user: ["user", "secret"],
};

/**
 * Resolves to the options that RAFTKV_TLS and RAFTKV_USER add to a command that calls `addresses`. A notice goes to
 * stderr if they are meant for another cluster. Rejects with UsageError.
 */
export async function optionsFromRaftKvVariables(
  given: RawCommandLineOptions,
  addresses: readonly string[],
  usesEtcdctlVariables: boolean,
): Promise<RawCommandLineOptions> {
  const entries = Object.entries(OVERRIDING_FLAGS).flatMap(([name, flags]) => {
    const text = process.env[variableOf(name)];
    return text && !flags.some((flag) => flag in given) ? [[name, text] as const] : [];
  });
  if (entries.length === 0) return {};
  const why = usesEtcdctlVariables ? "the ETCDCTL_ variables apply" : whyAnotherCluster(addresses);
  if (why !== null) {
    await printNotice(`ignoring ${entries.map(([name]) => variableOf(name)).join(" and ")}, because ${why}`);
    return {};
  }
  const options: RawCommandLineOptions = Object.fromEntries(entries);
  if (options["tls"] !== undefined && !existsSync(options["tls"]))
    throw new UsageError(`RAFTKV_TLS names ${options["tls"]}, which does not exist`);
  return options;
}

/** Returns RAFTKV_PASSWORD, unless it is meant for another user or another cluster. */
export function raftKvPassword(
  user: string,
  addresses: readonly string[],
  usesEtcdctlVariables: boolean,
): string | undefined {
  if (whyAnotherCluster(addresses) !== null) return undefined;
  return usesEtcdctlVariables && process.env["RAFTKV_USER"] ? undefined : raftKvPasswordOf(user);
}

/** Returns RAFTKV_PASSWORD, unless RAFTKV_USER names another user. */
export function raftKvPasswordOf(user: string): string | undefined {
  const { RAFTKV_USER: owner, RAFTKV_PASSWORD: password } = process.env;
  return owner && owner !== user ? undefined : password || undefined;
}

function whyAnotherCluster(addresses: readonly string[]): string | null {
  const cluster = process.env["RAFTKV_ADDRESS"];
  const other = cluster ? findAddressOutside(addresses.join(), cluster) : null;
  return other === null ? null : `${other} is not in RAFTKV_ADDRESS`;
}

function variableOf(option: string): string {
  return `RAFTKV_${option.toUpperCase()}`;
}
