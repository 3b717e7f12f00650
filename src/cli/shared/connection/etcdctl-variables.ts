/**
 * Decides whether a command uses the ETCDCTL_* variables. They describe one cluster, so either all of them apply or
 * none does. The decision never depends on which processes are running.
 */
import type { RawCommandLineOptions } from "../command.ts";
import { UsageError } from "../result.ts";
import { printNotice } from "../terminal.ts";
import { findAddressOutside, haveCommonAddress, readAddressVariable } from "./address-lists.ts";
import { findLocalCluster, localFrontendAddress } from "./local-cluster.ts";

const ETCDCTL_OPTION_NAMES = ["endpoints", "cacert", "cert", "key", "user", "password"] as const;

export type EtcdctlVariables = { readonly [Name in (typeof ETCDCTL_OPTION_NAMES)[number]]?: string };

const DEFAULT_ENDPOINT = "127.0.0.1:2379";

/**
 * Resolves to the ETCDCTL_* variables that apply to a command without --address and RAFTKV_ADDRESS. A notice goes to
 * stderr if they are ignored, or if they choose the address. Rejects with UsageError or RaftKvError.
 */
export async function resolveEtcdctlVariables(given: RawCommandLineOptions): Promise<EtcdctlVariables> {
  const variables = readEtcdctlVariables();
  if (variables.endpoints === undefined && process.env["ETCDCTL_DISCOVERY_SRV"]) {
    const why = "ETCDCTL_DISCOVERY_SRV is not supported";
    if ("endpoints" in given) return ignoreWithNotice(why);
    throw new UsageError(`${why}: name the cluster with ETCDCTL_ENDPOINTS, RAFTKV_ADDRESS or --address`);
  }
  if (Object.keys(variables).length === 0) return {};
  if (given["endpoints"] === undefined) return variablesThatNameTheCluster(variables);
  const other = findAddressOutside(given["endpoints"], variables.endpoints ?? given["endpoints"]);
  return other === null ? variables : ignoreWithNotice(`${other} is not in ETCDCTL_ENDPOINTS`);
}

/**
 * Guards a command that destroys data and ignores the ETCDCTL_* variables. Rejects with UsageError if it would call the
 * default address while the variables name another cluster. They may name the one at `harmless`.
 */
export async function refuseOtherClusterInEtcdctlVariables(
  given: RawCommandLineOptions,
  harmless: readonly string[] = [],
): Promise<void> {
  if ("address" in given || "endpoints" in given || process.env["RAFTKV_ADDRESS"]) return;
  const variables = readEtcdctlVariables();
  const local = await findLocalCluster();
  const hasOnlyCredentials = variables.endpoints === undefined && Object.keys(variables).length > 0;
  const endpoints = hasOnlyCredentials && local === null ? DEFAULT_ENDPOINT : variables.endpoints;
  if (endpoints === undefined) return;
  const addresses = readAddressVariable("ETCDCTL_ENDPOINTS", endpoints);
  const target = await localFrontendAddress();
  if (haveCommonAddress(addresses, [target, ...(local?.addresses ?? []), ...harmless])) return;
  throw new UsageError(
    `the ETCDCTL_ variables name the cluster at ${addresses.join(", ")}, but this command would change the one at ` +
      `${target}: choose with --address ${addresses.join()} or --address ${target}`,
  );
}

function readEtcdctlVariables(): EtcdctlVariables {
  const entries = ETCDCTL_OPTION_NAMES.map(
    (name) => [name, process.env[`ETCDCTL_${name.toUpperCase()}`]] as const,
  );
  return Object.fromEntries(entries.filter(([, text]) => text));
}

async function variablesThatNameTheCluster(variables: EtcdctlVariables): Promise<EtcdctlVariables> {
  const local = await findLocalCluster();
  if (local !== null && variables.endpoints === undefined)
    return ignoreWithNotice(`ETCDCTL_ENDPOINTS is not set, and this directory has ${local.file}`);
  const { endpoints = DEFAULT_ENDPOINT } = variables;
  const addresses = readAddressVariable("ETCDCTL_ENDPOINTS", endpoints);
  if (local !== null && !haveCommonAddress(addresses, local.addresses)) {
    throw new UsageError(
      `ETCDCTL_ENDPOINTS names the cluster at ${addresses.join(", ")}, but ${local.file} in this directory names ` +
        `the one at ${local.frontendAddress}: choose with --endpoints "$ETCDCTL_ENDPOINTS" or --address ${local.frontendAddress}`,
    );
  }
  await printNotice(`using the ETCDCTL_ variables: calling ${addresses.join(", ")}`);
  return { ...variables, endpoints };
}

async function ignoreWithNotice(why: string): Promise<EtcdctlVariables> {
  await printNotice(`ignoring the ETCDCTL_ variables, because ${why}`);
  return {};
}
