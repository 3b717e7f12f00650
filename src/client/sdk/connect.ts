import { rejectUnknownOptions } from "./arguments.ts";
import { raceAgainstDeadline } from "../core/budget.ts";
import { newClient } from "./client.ts";
import { isCausedByCertificateRefusal } from "../core/classify.ts";
import { FailoverConnection } from "../core/connection.ts";
import { KvError, hasCode, invalidArgument } from "../core/errors.ts";
import { RPCS } from "../core/rpcs.ts";
import type { Client, ConnectOptions } from "./types.ts";
import type { dialSettingsFor } from "./dialing.ts";

const ENDPOINT_PATTERN = /^(?:(https?):\/\/)?((?:[\w.-]+|\[[\da-f:.]+\]):(\d{1,5}))\/?$/i;

/** Implements `connect`. The simulator passes its own `dialing`, which opens simulated connections. */
export async function connectThrough(
  dialing: typeof dialSettingsFor,
  options: ConnectOptions,
): Promise<Client> {
  rejectUnknownOptions(options, "endpoints", "tls", "user", "password");
  const { endpoints = "127.0.0.1:8001", tls, user, password, timeoutMs = 10_000 } = options;
  if (typeof user !== typeof password) throw invalidArgument("give both user and password");
  const parsed = String(endpoints).split(",").map(parseEndpoint);
  const isTls = tls !== undefined || parsed.some(({ scheme }) => scheme === "https");
  if (isTls && parsed.some(({ scheme }) => scheme === "http"))
    throw invalidArgument("an endpoint has http://, but TLS is asked for");
  const addresses = parsed.map(({ address }) => address);
  const tlsFailures = new Map<string, KvError>();
  let isConnecting = true;
  const connection: FailoverConnection = new FailoverConnection({
    ...dialing(isTls ? (tls ?? {}) : null),
    addresses,
    onTlsFailure(address, error) {
      tlsFailures.set(address, error);
      if (isConnecting && addresses.every((each) => tlsFailures.has(each))) connection.close();
    },
    // With this header, a member without a leader refuses calls and ends watches, instead of letting them wait.
    metadataFor: () => ({ hasleader: "true" }),
    account: user === undefined || password === undefined ? null : { name: user, password },
    timeoutMs,
  });
  try {
    const budget = connection.newTimeBudget(options);
    await raceAgainstDeadline(connection.logIn(), { ...budget, deadline: Infinity });
    await connection.read(RPCS.members, {}, budget);
    isConnecting = false;
    await raceAgainstDeadline(connection.requireOneCluster(), budget);
    return newClient(connection);
  } catch (error) {
    connection.close();
    throw withTlsFailures(error, [...tlsFailures.values()], connection.hasEverConnected);
  }
}

/**
 * Adds the TLS failures to an error of `connect`. An error with the code "closed" becomes "unauthenticated", because
 * `connect` closes the connection when TLS has failed at every address. So does a timeout, if one server has refused
 * the client's certificate and none has accepted it.
 */
function withTlsFailures(error: unknown, failures: readonly KvError[], wasAccepted: boolean): unknown {
  if (failures.length === 0 || !hasCode(error, "closed", "unavailable")) return error;
  const problems = failures.map(({ message }) => message).join("; ");
  const cause = failures[0]?.cause;
  return error.code === "closed" || (!wasAccepted && failures.some(isCausedByCertificateRefusal))
    ? new KvError("unauthenticated", problems, { cause })
    : new KvError("unavailable", `timed out: ${problems}; no other endpoint serves calls`, { cause });
}

function parseEndpoint(text: string): { readonly scheme: string | undefined; readonly address: string } {
  const [, scheme, address, port] = ENDPOINT_PATTERN.exec(text.trim()) ?? [];
  if (address !== undefined && Number(port) >= 1 && Number(port) <= 65_535)
    return { scheme: scheme?.toLowerCase(), address };
  throw invalidArgument(`an endpoint must be host:port or a URL with a port, not ${JSON.stringify(text)}`);
}
