/**
 * Decides whether a command uses the ETCDCTL_* variables. They describe one cluster, so either all of them apply or
 * none does. The decision never depends on which processes are running.
 */
import type { RawCommandLineOptions } from "../command.ts";
import { UsageError } from "../result.ts";
import { printNotice } from "../terminal.ts";
import { findAddressOutside, readAddressVariable } from "./address-lists.ts";
import { findLocalCluster, namesLocalCluster } from "./local-cluster.ts";

const ETCDCTL_OPTION_NAMES = ["endpoints", "cacert", "cert", "key", "user", "password"] as const;

export type EtcdctlVariables = { readonly [Name in (typeof ETCDCTL_OPTION_NAMES)[number]]?: string };

const DEFAULT_ENDPOINT = "127.0.0.1:2379";

/**
 * Resolves to the ETCDCTL_* variables that apply to a command without --address and RAFTKV_ADDRESS. A notice goes to
 * stderr if they are ignored, or if they choose the address. Rejects with UsageError or RaftKvError.
 */
export async function resolveEtcdctlVariables(given: RawCommandLineOptions): Promise<EtcdctlVariables> {
  const entries = ETCDCTL_OPTION_NAMES.map(
    (name) => [name, process.env[`ETCDCTL_${name.toUpperCase()}`]] as const,
  );
  const variables: EtcdctlVariables = Object.fromEntries(entries.filter(([, text]) => text));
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

async function variablesThatNameTheCluster(variables: EtcdctlVariables): Promise<EtcdctlVariables> {
  const local = await findLocalCluster();
  if (local !== null && variables.endpoints === undefined)
    return ignoreWithNotice(`ETCDCTL_ENDPOINTS is not set, and this directory has ${local.file}`);
  const { endpoints = DEFAULT_ENDPOINT } = variables;
  const addresses = readAddressVariable("ETCDCTL_ENDPOINTS", endpoints);
  if (local !== null && !namesLocalCluster(addresses, local)) {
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
