/** Opens the SDK's connections, with the DNS resolver and the TLS library of Node.js. */
import { lookup } from "node:dns/promises";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { isIP, type Socket } from "node:net";
import { checkServerIdentity, connect, createSecureContext, type SecureContext } from "node:tls";
import * as grpc from "@grpc/grpc-js";
import { describeError } from "../../base/errors.ts";
import { parseBytesArgument, rejectUnknownFields } from "./arguments.ts";
import { hostOf, SocketChannel } from "../core/channel.ts";
import type { DialSettings } from "../core/endpoint.ts";
import { invalidArgument } from "../core/errors.ts";
import type { ConnectOptions } from "./types.ts";

type TlsOptions = NonNullable<ConnectOptions["tls"]>;

/** Returns the dial settings, for plain text if `tls` is null. Throws KvError for invalid TLS options. */
export function dialSettingsFor(tls: TlsOptions | null): Pick<DialSettings, "grpc" | "dial"> {
  const context = tls === null ? null : buildSecureContext(tls);
  return {
    grpc,
    dial: (address, round) =>
      new SocketChannel(grpc, address, {
        resolveHostToIps: resolveHostAddresses,
        timesAddressWasDialed: round,
        performTlsHandshake: context === null ? null : (plain) => startTls(plain, hostOf(address), context),
      }),
  };
}

/**
 * The in-flight DNS lookups, by host. Connections to the same host share one lookup, because each lookup occupies a
 * thread and cannot be cancelled.
 */
const pendingDnsLookups = new Map<string, Promise<readonly string[]>>();

async function resolveHostAddresses(host: string): Promise<readonly string[]> {
  if (isIP(host) !== 0) return [host];
  const ips =
    pendingDnsLookups.get(host) ??
    lookup(host, { all: true })
      .then((found) => found.map(({ address }) => address))
      .finally(() => pendingDnsLookups.delete(host));
  pendingDnsLookups.set(host, ips);
  return ips;
}

function buildSecureContext(tls: TlsOptions): SecureContext {
  rejectUnknownFields(tls, "ca", "cert", "key");
  const [ca, key, cert] = (["ca", "key", "cert"] as const).map((name) => {
    const pem = tls[name] === undefined ? undefined : parseBytesArgument(tls[name], `tls.${name}`);
    if (pem?.includes("-----BEGIN") === false)
      throw invalidArgument(`tls.${name} must be the content of a PEM file, and not its path`);
    return pem;
  });
  if (typeof key !== typeof cert) throw invalidArgument("tls: give both cert and key");
  // Every gRPC library honours these variables.
  const { GRPC_DEFAULT_SSL_ROOTS_FILE_PATH: roots, GRPC_SSL_CIPHER_SUITES: ciphers } = process.env;
  try {
    return createSecureContext({ ca: ca ?? (roots ? readFileSync(roots) : undefined), key, cert, ciphers });
  } catch (error) {
    throw invalidArgument(`tls: ${describeError(error)}`);
  }
}

async function startTls(plain: Socket, host: string, secureContext: SecureContext): Promise<Socket> {
  const socket = connect({
    socket: plain,
    secureContext,
    ALPNProtocols: ["h2"],
    // SNI does not allow an IP address. The certificate is still checked against the real host.
    servername: isIP(host) === 0 ? host : "localhost",
    checkServerIdentity: (_, given) => checkServerIdentity(host, given),
    // Set explicitly, so that NODE_TLS_REJECT_UNAUTHORIZED=0 cannot disable the check.
    rejectUnauthorized: true,
  });
  socket.on("error", () => {});
  await once(socket, "secureConnect");
  return socket;
}
