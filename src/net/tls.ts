/** Builds the TLS settings for a process's listening ports and outgoing connections from its certificate files. */
import { constants } from "node:crypto";
import type { ClientTls } from "./grpc/client/client-socket.ts";
import { TlsCredentials, type TlsFiles, type TlsProtocolOptions } from "./grpc/tls/tls-credentials.ts";
import { asksForClientCertificate, type ServerTls } from "./grpc/tls/tls-port.ts";

export interface TlsOptions extends Pick<ServerTls, "allowedNames" | "revoked" | "sourceRefusal"> {
  readonly files: TlsFiles;
  readonly protocol?: TlsProtocolOptions;
  /** Allow plaintext connections, both incoming and outgoing, with processes that do not use TLS. */
  readonly allowsPlain: boolean;
  /** Also accept certificates with weak keys or signatures. */
  readonly allowsWeak?: boolean;
  /** Called when the files have changed and cannot be used any more. */
  readonly onReloadFailed: (problem: string) => void;
}

/**
 * Loads the TLS settings for dialing. `onFailure` reports TLS errors. Throws RaftKvError "failedPrecondition" for
 * unusable files.
 */
export function loadClientTls(
  {
    files,
    protocol,
    onReloadFailed,
    allowsWeak,
    ...options
  }: TlsOptions & Pick<ClientTls, "trustsAnyServer">,
  onFailure: (address: string, problem: string) => void = () => {},
): ClientTls {
  return {
    ...options,
    credentials: new TlsCredentials(files, onReloadFailed, protocol, allowsWeak),
    onFailure,
  };
}

/** Loads the TLS settings for listening. Throws RaftKvError "failedPrecondition" for unusable files. */
export function loadServerTls(options: TlsOptions, needsClientCertificate: boolean | "optional"): ServerTls {
  const { files, protocol, onReloadFailed, allowsWeak, ...others } = options;
  // Disable session resumption if client certificates count. A resumed session would keep the certificate of its first
  // handshake, even after it has expired or been renewed.
  const secureOptions = needsClientCertificate === false ? 0 : constants.SSL_OP_NO_TICKET;
  return {
    ...others,
    credentials: new TlsCredentials(files, onReloadFailed, { ...protocol, secureOptions }, allowsWeak),
    needsClientCertificate: needsClientCertificate === true,
    hasOptionalClientCertificate: needsClientCertificate === "optional",
  };
}

/** The TLS settings of a port, and of further ports with the same services. Null means plaintext. */
export interface PortTlsSettings {
  readonly tls: ServerTls | null;
  readonly additionalPorts?: readonly { readonly tls: ServerTls | null }[];
}

export function acceptsOnlyTls({ tls, additionalPorts = [] }: PortTlsSettings): boolean {
  return tls?.allowsPlain === false && additionalPorts.every(acceptsOnlyTls);
}

export function requiresClientCertificates(ports: PortTlsSettings): boolean {
  return acceptsOnlyTls(ports) && ports.tls?.needsClientCertificate === true;
}

/** Returns whether every caller of these ports can prove who it is with a certificate. */
export function verifiesClientCertificates(ports: PortTlsSettings): boolean {
  return acceptsOnlyTls(ports) && ports.tls !== null && asksForClientCertificate(ports.tls);
}
