/**
 * Decides whether a command uses the ETCDCTL_* variables. They describe one cluster, so either all of them apply or
 * none does. Earlier releases always ignored them, and existing scripts must not suddenly call a different cluster. The
 * variables are therefore ignored if anything suggests that the command is meant for another cluster.
 */
import { existsSync } from "node:fs";
import { connect } from "node:net";
import { CONFIG_INI_SCHEMA } from "../../../base/config/settings.ts";
import { localhostToIpv4, splitAddress } from "../../../net/grpc/client/client-socket.ts";
import type { RawCommandLineOptions } from "../command.ts";
import { DEFAULT_ADDRESS } from "../options.ts";
import { UsageError } from "../result.ts";
import { printNotice } from "../terminal.ts";
import { dialAddressesReader } from "../values.ts";

const ETCDCTL_OPTION_NAMES = ["endpoints", "cacert", "cert", "key", "user", "password"] as const;

export type EtcdctlVariables = { readonly [Name in (typeof ETCDCTL_OPTION_NAMES)[number]]?: string };

const DEFAULT_ENDPOINT = "127.0.0.1:2379";
/**
 * Credential options that etcdctl lacks. A command that has one of them and no address is assumed to be meant for the
 * local frontend.
 */
const RAFTKV_ONLY_OPTIONS: readonly string[] = ["tls", "secret", "password-file"];
const PATHS_IMPLYING_LOCAL_FRONTEND: readonly string[] = [
  "config.ini",
  CONFIG_INI_SCHEMA.Servers.persistent_state_path.default,
];

const HTTP2_PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRONTEND_PROBE_TIMEOUT_MS = 1000;

/**
 * Resolves to the ETCDCTL_* variables that apply to this command. Rejects with UsageError.
 *
 * With --address, the variables are ignored silently. If they are ignored for another reason, such as --endpoints
 * naming a different address, a notice goes to stderr. A notice is also printed if the variables determine which
 * address is called.
 */
export async function resolveEtcdctlVariables(given: RawCommandLineOptions): Promise<EtcdctlVariables> {
  const entries = ETCDCTL_OPTION_NAMES.map(
    (name) => [name, process.env[`ETCDCTL_${name.toUpperCase()}`]] as const,
  );
  const variables: EtcdctlVariables = Object.fromEntries(entries.filter(([, text]) => text));
  if (Object.keys(variables).length === 0 || "address" in given) return {};
  const usesDiscovery = variables.endpoints === undefined && Boolean(process.env["ETCDCTL_DISCOVERY_SRV"]);
  if (usesDiscovery) return ignoreEtcdctlEnvWithNotice("ETCDCTL_DISCOVERY_SRV is not supported");
  if (given["endpoints"] !== undefined) {
    const meant = parseEndpointAddresses(variables.endpoints ?? given["endpoints"]);
    const other = parseEndpointAddresses(given["endpoints"]).find((address) => !meant.includes(address));
    return other === undefined
      ? variables
      : ignoreEtcdctlEnvWithNotice(`${other} is not in ETCDCTL_ENDPOINTS`);
  }
  const sign = await reasonToUseLocalFrontend(given);
  if (sign !== null) return ignoreEtcdctlEnvWithNotice(`${sign}. To use them, give --endpoints`);
  const { endpoints = DEFAULT_ENDPOINT } = variables;
  const addresses = dialAddressesReader.read(endpoints);
  if (addresses === null) {
    throw new UsageError(
      `ETCDCTL_ENDPOINTS must be ${dialAddressesReader.expected}, not ${JSON.stringify(endpoints)}`,
    );
  }
  await printNotice(`using the ETCDCTL_ variables: calling ${addresses.join(", ")}`);
  return { ...variables, endpoints };
}

async function ignoreEtcdctlEnvWithNotice(why: string): Promise<EtcdctlVariables> {
  await printNotice(`ignoring the ETCDCTL_ variables, because ${why}`);
  return {};
}

function parseEndpointAddresses(endpoints: string): readonly string[] {
  return dialAddressesReader.read(endpoints)?.map(localhostToIpv4) ?? [];
}

/**
 * Looks for a sign that the user wants to call the local frontend rather than ETCDCTL_ENDPOINTS. Resolves to a
 * description of the sign, or to null.
 */
async function reasonToUseLocalFrontend(given: RawCommandLineOptions): Promise<string | null> {
  const option = RAFTKV_ONLY_OPTIONS.find((name) => name in given);
  if (option !== undefined) return `--${option} is given`;
  if (process.env["RAFTKV_PASSWORD"]) return "RAFTKV_PASSWORD is set";
  const file = PATHS_IMPLYING_LOCAL_FRONTEND.find((path) => existsSync(path));
  if (file !== undefined) return `this directory has ${file}`;
  return (await mayFrontendBeListeningAt(DEFAULT_ADDRESS))
    ? `a frontend seems to run at ${DEFAULT_ADDRESS}`
    : null;
}

/**
 * Resolves to whether a frontend may be listening at `address`. The result is false only if the connection is refused
 * or the reply is not HTTP/2. That rules out `kubectl proxy`, which has the same default port as a frontend but replies
 * with HTTP/1.
 */
function mayFrontendBeListeningAt(address: string): Promise<boolean> {
  const socket = connect(splitAddress(address), () => socket.write(HTTP2_PREFACE));
  return new Promise<boolean>((resolve) => {
    setTimeout(() => resolve(true), FRONTEND_PROBE_TIMEOUT_MS).unref();
    // An HTTP/2 reply starts with a 24-bit frame length. The first frame is short, so the first byte is zero.
    socket.on("data", (bytes) => resolve(bytes[0] === 0));
    socket.on("error", (error: NodeJS.ErrnoException) => resolve(error.code !== "ECONNREFUSED"));
    socket.on("close", () => resolve(true));
  }).finally(() => socket.destroy());
}
