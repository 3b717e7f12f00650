/**
 * Authenticates the caller of an RPC.
 *
 * A client is the user that its token or certificate names. Cluster processes also forward calls for clients, so the
 * metadata `raftkv-as` states on whose behalf each call is made:
 *
 *   server       the process itself, which may do everything.
 *   user NAME    a client with a certificate. Client tokens are forwarded unchanged.
 *   anonymous    a client without a certificate.
 *   stranger     like anonymous, but possibly remote, so it cannot access keys even while authentication is disabled.
 *
 * To claim `server` or `user`, the sender must prove that it is a cluster process, with a member's certificate or with
 * `raftkv-proof` (cluster-secret.ts). A call without `raftkv-as` never gets server privileges, so a frontend that
 * forgets to name its client does not lend its own privileges to that client.
 */
import type { X509Certificate } from "node:crypto";
import type { ByteString } from "../base/byte-string.ts";
import { type Dialer, ANONYMOUS_PLAINTEXT_DIALER } from "../net/dialer.ts";
import { NO_METADATA, type Metadata } from "../net/grpc/metadata.ts";
import type { ServerCall } from "../net/grpc/server/server-call.ts";
import type { ByteStream } from "../net/grpc/tcp-socket.ts";
import { methodPathsWhere, RPC } from "../net/methods.ts";
import type { CallCredentialsProvider } from "../net/credentials.ts";
import type { Caller } from "./admit.ts";
import { isPeerCertificate } from "./member-certificates.ts";
import { ClusterSecret, type SecretProverAndVerifier } from "./cluster-secret.ts";

/** The authenticated identity of a caller. */
export type CallerIdentity =
  | { readonly kind: "anonymous" }
  /** A user, authenticated by a token or a client certificate. */
  | { readonly kind: "user"; readonly name: ByteString }
  /** A process of the cluster, or somebody who can read its secret file. It may do everything. */
  | { readonly kind: "server" };

/** The parts of a call that identify its caller. */
export type CallWithCallerInfo = Pick<ServerCall, "header" | "connection"> &
  CachedIdentityHolder & { readonly record?: object };

interface CachedIdentityHolder {
  [IDENTITY_CACHE_KEY]?: CallerIdentity;
}

/** The property that caches a call's identity. A WeakMap with an entry per call would slow down garbage collection. */
const IDENTITY_CACHE_KEY: unique symbol = Symbol("identity");

const ANONYMOUS: CallerIdentity = { kind: "anonymous" };
const SERVER_CALLER_IDENTITY: CallerIdentity = { kind: "server" };

const ACT_AS_HEADER = "raftkv-as";
const CLUSTER_SECRET_PROOF_HEADER = "raftkv-proof";
export const CLIENT_ADDRESS_HEADER = "raftkv-from";
/**
 * Marks a call of a command that was given a certificate, and has merely found the secret in its working directory. Where
 * that certificate is not a member's, the command then acts as the certificate's user.
 */
export const PREFERS_CERTIFICATE_HEADER = "raftkv-prefers-certificate";
const CLIENT_SOURCE_PORT_HEADER = "raftkv-port";
/**
 * A frontend says with this header that a call continues so many watches or waiting calls, which another member has
 * authorized. Like those that stay at one member, they outlive their client's token.
 */
export const RESUMED_STREAMS_HEADER = "raftkv-resumes";
/**
 * Carries a proof that the call's token was renewed (tokens.ts). If a request to WhoAmI has this header, the response has
 * it too, with a new proof.
 */
export const TOKEN_RENEWAL_HEADER = "raftkv-renewal";
/**
 * Methods that are forwarded with the client's address. The member needs the address to throttle logins, to account for
 * load, and to record who caused a revision or an event.
 */
const PATHS_FORWARDING_CLIENT_ADDRESS = methodPathsWhere(
  ({ requiredPrivilege }, path) =>
    path === RPC.Auth.Authenticate.path || ["keys", "history", "cluster"].includes(requiredPrivilege),
);
const UNTRUSTED_CLIENT_HEADER_VALUE = "stranger";
const ACT_AS_USER_PREFIX = "user ";

const MEMBER_NAMES_HINT =
  "Its certificate names no member's host. If it is a frontend, or a member that has moved before " +
  '"raftkv member update", start the members with its name or host in --member-names';

/** How the most permissive client port of a process would treat a connection. */
export type ClientAdmission = "withCertificate" | "anonymously" | "refused";

/** What the certificate of a connection means at one port. */
export interface CertificateRules {
  /** Returns whether a certificate with a member's usages is a member's or frontend's. Asked again after a no. */
  readonly isMember: (certificate: X509Certificate) => boolean;
  /** Absent at a port for clients. */
  readonly admissionAtClientPorts?: (connection: ByteStream) => ClientAdmission;
}

/** The verified credentials and the address of a connection's client. */
interface ConnectionAuthInfo {
  /** Whether the connection is treated as coming from a cluster process. */
  isFromServer: boolean;
  /** Whether the certificate has the usages of a member's. Unless `isFromServer` is set, it counts only as a user's. */
  readonly hasServerCertificate: boolean;
  /** The rules that were last applied. */
  rules: CertificateRules | null;
  passesClientPorts: boolean;
  /** The common name of the client certificate, or null if there is none. */
  user: ByteString | null;
  /** Caches the last valid proof of the cluster secret, because checking one takes 8 µs. */
  verifiedClusterSecretProof: string | null;
  /** The client's IP address. */
  readonly remoteAddress: string;
  readonly remotePort: number;
}

/** Returns the caller's cached identity. The caller is anonymous until `Authenticator.identify` has run for this call. */
export function cachedIdentityOf(call: CallWithCallerInfo): CallerIdentity {
  return identityCacheOf(call)[IDENTITY_CACHE_KEY] ?? ANONYMOUS;
}

/**
 * Returns the object that caches the caller's identity: `call.record` if it exists, or else the call. Handlers
 * sometimes copy a call, for example to shorten its deadline, and all copies share one `record`.
 */
function identityCacheOf(call: CallWithCallerInfo): CachedIdentityHolder {
  return call.record ?? call;
}

/** Returns the call's auth token from the `token` or `authorization` header, or null if there is none. */
export function tokenOf(call: Pick<CallWithCallerInfo, "header">): string | null {
  return call.header("token") ?? call.header("authorization")?.replace(/^Bearer /, "") ?? null;
}

export interface AuthenticatorOptions {
  /** A dialer that attaches no credentials. */
  readonly dialer: Dialer;
  /** The path of the cluster secret file, or null if there is none. */
  readonly clusterSecretPath: string | null;
  /** Whether clients without a certificate must log in. Their calls are forwarded with `raftkv-as: stranger`. */
  readonly distrustsAnonymousClients?: boolean;
  /** The certificate that this process shows to its peers. It decides which certificates `isPeerCertificate` accepts. */
  readonly ownCertificate?: X509Certificate | null;
}

/** Authenticates incoming calls, and supplies the credentials for outgoing calls to other cluster processes. */
export class Authenticator {
  /** The dialer for calls that need no privileges, or that carry a client's credentials. */
  readonly dialer: Dialer;
  /** The dialer for calls that this process makes on its own behalf, with server privileges. */
  readonly privilegedDialer: Dialer;
  readonly secretProverAndVerifier: SecretProverAndVerifier;
  /**
   * Called when a call's token is used to forward a request. Returns a proof of the token's renewal, or null. The member
   * or frontend sets it once it can obtain such proofs.
   */
  recordTokenUse: (call: CallWithCallerInfo) => string | null = () => null;
  readonly #ownCertificate: X509Certificate | null;
  readonly #distrustsAnonymousClients: boolean;
  readonly #credentialsByConnection = new WeakMap<ByteStream, ConnectionAuthInfo>();

  constructor(
    {
      dialer,
      clusterSecretPath,
      distrustsAnonymousClients = false,
      ownCertificate = null,
    }: AuthenticatorOptions,
    secret: SecretProverAndVerifier = new ClusterSecret(clusterSecretPath),
  ) {
    this.dialer = dialer;
    this.privilegedDialer = dialer.withCredentials((address) =>
      this.#identityClaimHeaders(address, "server"),
    );
    this.secretProverAndVerifier = secret;
    this.#ownCertificate = ownCertificate;
    this.#distrustsAnonymousClients = distrustsAnonymousClients;
  }

  /**
   * Authenticates the caller. Returns null if the caller claims to be a cluster process and cannot prove it.
   *
   * `userOf` returns a token's user, or throws GrpcError. Pass null for `userOf` to ignore tokens.
   */
  identify(call: CallWithCallerInfo, userOf: ((token: string) => ByteString) | null): CallerIdentity | null {
    const named = this.#claimedIdentity(call);
    if (named === null) return null;
    const token = named.kind === "server" ? null : tokenOf(call);
    const identity: CallerIdentity =
      token === null || userOf === null ? named : { kind: "user", name: userOf(token) };
    identityCacheOf(call)[IDENTITY_CACHE_KEY] = identity;
    return identity;
  }

  /** Returns whether the call proves that it comes from a process of the cluster. */
  isFromServer(call: CallWithCallerInfo): boolean {
    return this.#claimedIdentity(call)?.kind === "server";
  }

  senderOf(call: CallWithCallerInfo): Caller["sender"] {
    const claimsToBeProcess =
      call.header(ACT_AS_HEADER) !== null || call.header(CLIENT_ADDRESS_HEADER) !== null;
    if (!this.#isTrustedProxy(call, this.#connectionCredentials(call.connection)))
      return claimsToBeProcess ? "unproven" : "client";
    return claimsToBeProcess && !this.isFromServer(call) ? "relay" : "member";
  }

  /** Returns whether the client has no certificate, and has reached a port that admits such clients only for a login. */
  isStranger(call: CallWithCallerInfo): boolean {
    if (call.header(ACT_AS_HEADER) === UNTRUSTED_CLIENT_HEADER_VALUE) return true;
    if (!this.#distrustsAnonymousClients) return false;
    const client = this.#connectionCredentials(call.connection);
    return client.user === null && !client.isFromServer && !this.#hasValidClusterSecretProof(call, client);
  }

  hasServerCertificate(connection: ByteStream): boolean {
    return this.#connectionCredentials(connection).hasServerCertificate;
  }

  passesClientPorts(connection: ByteStream): boolean {
    return this.#connectionCredentials(connection).passesClientPorts;
  }

  /** Returns why the caller is not taken for a member or frontend, as a sentence without its subject. */
  whyNoMember(call: CallWithCallerInfo): string {
    const { hasServerCertificate, isFromServer } = this.#connectionCredentials(call.connection);
    const lacksProof = "has neither a member's certificate nor the secret of the cluster";
    if (hasServerCertificate && !isFromServer) return `${lacksProof}. ${MEMBER_NAMES_HINT}`;
    if (call.header(CLUSTER_SECRET_PROOF_HEADER) === null) return lacksProof;
    return `${lacksProof}. It has another secret, calls an address that this server does not know as its own, or has a clock that is behind`;
  }

  /** Returns the credentials with which to forward a client's call. An unauthenticated client is forwarded as anonymous. */
  forwardingCredentialsOf(call: CallWithCallerInfo): CallCredentialsProvider {
    const credentials = this.#credentialsToActAsCaller(call);
    if (!PATHS_FORWARDING_CLIENT_ADDRESS.has(call.header(":path") ?? "")) return credentials;
    const from = this.clientAddressOf(call);
    const port = String(this.clientSourcePortOf(call));
    return (address) => {
      const named = credentials(address);
      const proof = named.some(([name]) => name === CLUSTER_SECRET_PROOF_HEADER)
        ? NO_METADATA
        : this.#clusterSecretProofHeaders(address);
      return [...named, [CLIENT_ADDRESS_HEADER, from], [CLIENT_SOURCE_PORT_HEADER, port], ...proof];
    };
  }

  /** Returns the count in RESUMED_STREAMS_HEADER, or 0 unless it comes from a trusted proxy. */
  resumedStreamCountOf(call: CallWithCallerInfo): number {
    const count = call.header(RESUMED_STREAMS_HEADER);
    if (count === null || !this.#isTrustedProxy(call, this.#connectionCredentials(call.connection))) return 0;
    return Number(count) || 0;
  }

  /**
   * Returns the client's IP address. A frontend sends the original client's address in a header, for the methods in
   * `PATHS_FORWARDING_CLIENT_ADDRESS`. The header is used only if it comes from a trusted proxy.
   */
  clientAddressOf(call: CallWithCallerInfo): string {
    const from = call.header(CLIENT_ADDRESS_HEADER);
    const client = this.#connectionCredentials(call.connection);
    return from !== null && this.#isTrustedProxy(call, client) ? from : client.remoteAddress;
  }

  /** Returns the TCP port of the client that `clientAddressOf` reports, or 0 if it is unknown. */
  clientSourcePortOf(call: CallWithCallerInfo): number {
    const client = this.#connectionCredentials(call.connection);
    if (call.header(CLIENT_ADDRESS_HEADER) === null || !this.#isTrustedProxy(call, client))
      return client.remotePort;
    return Number(call.header(CLIENT_SOURCE_PORT_HEADER)) & 0xffff;
  }

  #isTrustedProxy(call: CallWithCallerInfo, client: ConnectionAuthInfo): boolean {
    return (
      client.isFromServer ||
      client.verifiedClusterSecretProof !== null ||
      this.#hasValidClusterSecretProof(call, client)
    );
  }

  /** Returns the identity established by a certificate or the cluster secret, ignoring any token. */
  identityIgnoringToken(call: CallWithCallerInfo): CallerIdentity {
    return this.#claimedIdentity(call) ?? ANONYMOUS;
  }

  #credentialsToActAsCaller(call: CallWithCallerInfo): CallCredentialsProvider {
    const named = this.#claimedIdentity(call) ?? ANONYMOUS;
    if (named.kind === "server") return this.privilegedDialer.credentials;
    const token = tokenOf(call);
    const proof = token === null ? null : this.recordTokenUse(call);
    let tokens: Metadata = token === null ? NO_METADATA : [["token", token]];
    if (proof !== null) tokens = [...tokens, [TOKEN_RENEWAL_HEADER, proof]];
    if (named.kind === "user")
      return (address) => [
        ...this.#identityClaimHeaders(address, `${ACT_AS_USER_PREFIX}${named.name}`),
        ...tokens,
      ];
    if (this.isStranger(call)) return () => [[ACT_AS_HEADER, UNTRUSTED_CLIENT_HEADER_VALUE], ...tokens];
    // With TLS, explicitly mark the forwarded call as anonymous. The receiver could otherwise mistake this process's
    // certificate for the client's.
    return this.dialer.tls !== null ? () => [[ACT_AS_HEADER, "anonymous"], ...tokens] : () => tokens;
  }

  #identityClaimHeaders(address: string, who: string): Metadata {
    return [[ACT_AS_HEADER, who], ...this.#clusterSecretProofHeaders(address)];
  }

  #clusterSecretProofHeaders(address: string): Metadata {
    const proof = this.secretProverAndVerifier.proofFor(address);
    return proof === null ? NO_METADATA : [[CLUSTER_SECRET_PROOF_HEADER, proof]];
  }

  /**
   * Returns the identity that the `raftkv-as` header or the client certificate names, ignoring any token. Returns null
   * if the caller uses that header to claim an identity, but cannot prove that it is a cluster process.
   */
  #claimedIdentity(call: CallWithCallerInfo): CallerIdentity | null {
    const who = call.header(ACT_AS_HEADER);
    if (who === "anonymous" || who === UNTRUSTED_CLIENT_HEADER_VALUE) return ANONYMOUS;
    const client = this.#connectionCredentials(call.connection);
    if (who === null)
      return client.isFromServer || client.user === null ? ANONYMOUS : { kind: "user", name: client.user };
    const ignoresSecret = client.hasServerCertificate && call.header(PREFERS_CERTIFICATE_HEADER) !== null;
    if (!client.isFromServer && (ignoresSecret || !this.#hasValidClusterSecretProof(call, client))) {
      // A command whose certificate is valid for servers always sends `raftkv-as: server`. If that certificate is not a
      // member's, treat the command as the user that it names.
      const isOwnCall = who === "server" && client.hasServerCertificate;
      return isOwnCall && client.user !== null ? { kind: "user", name: client.user } : null;
    }
    if (who === "server") return SERVER_CALLER_IDENTITY;
    return who.startsWith(ACT_AS_USER_PREFIX)
      ? { kind: "user", name: who.slice(ACT_AS_USER_PREFIX.length) }
      : null;
  }

  #hasValidClusterSecretProof(call: CallWithCallerInfo, client: ConnectionAuthInfo): boolean {
    const proof = call.header(CLUSTER_SECRET_PROOF_HEADER);
    if (proof === null) return false;
    if (proof !== client.verifiedClusterSecretProof) {
      const { localAddress = "", localPort = 0 } = call.connection;
      if (!this.secretProverAndVerifier.verifyProof(proof, localAddress, localPort)) return false;
      client.verifiedClusterSecretProof = proof;
    }
    return true;
  }

  /** Decides what the connection's certificate counts for. Until this is called, it is only a user's. */
  applyCertificateRules(connection: ByteStream, rules: CertificateRules): void {
    const client = this.#connectionCredentials(connection);
    if (client.rules !== rules) {
      client.rules = rules;
      const admission = rules.admissionAtClientPorts?.(connection) ?? "withCertificate";
      client.passesClientPorts = admission !== "refused";
      if (admission === "anonymously") client.user = null;
    }
    if (client.hasServerCertificate && connection.certificate)
      client.isFromServer ||= rules.isMember(connection.certificate);
  }

  /** Treats the connection as coming from a cluster process, whatever its certificate. */
  treatAsMemberOrFrontend(connection: ByteStream): void {
    this.#connectionCredentials(connection).isFromServer = true;
  }

  #connectionCredentials(connection: ByteStream): ConnectionAuthInfo {
    let client = this.#credentialsByConnection.get(connection);
    if (client === undefined) {
      client = {
        ...identityFromCertificate(connection.certificate ?? null, this.#ownCertificate),
        isFromServer: false,
        rules: null,
        passesClientPorts: true,
        verifiedClusterSecretProof: null,
        remoteAddress: connection.remoteAddress ?? "",
        remotePort: connection.remotePort ?? 0,
      };
      this.#credentialsByConnection.set(connection, client);
    }
    return client;
  }
}

/** The authenticator of a process that has neither a secret nor a certificate. */
export const NO_CREDENTIALS_AUTHENTICATOR: Authenticator = new Authenticator({
  dialer: ANONYMOUS_PLAINTEXT_DIALER,
  clusterSecretPath: null,
});

function identityFromCertificate(
  certificate: X509Certificate | null,
  own: X509Certificate | null,
): Pick<ConnectionAuthInfo, "hasServerCertificate" | "user"> {
  if (certificate === null) return { hasServerCertificate: false, user: null };
  const { CN: name } = certificate.toLegacyObject().subject as { readonly CN?: unknown };
  return {
    hasServerCertificate: isPeerCertificate(certificate, own),
    // Ignore a name that contains NUL, CR or LF, because it could not be forwarded in a header.
    user: typeof name === "string" && /^[^\0\r\n]+$/.test(name) ? Buffer.from(name).toString("latin1") : null,
  };
}
