/**
 * Applies the cluster's revocations at a frontend's port (rule B16). Members see only the frontend's certificate, so the
 * frontend must judge those of its clients. It asks the members before it serves a new connection, and periodically while
 * connections are open. If no member answers, the last answer holds.
 */
import { RevocationIndex, revocationDigestOf } from "../auth/revocation-index.ts";
import { elasticTimeout } from "../net/grpc/client/round-trips.ts";
import { nullIfRaftKvError } from "../base/errors.ts";
import type { AuthState } from "../engine/kv/auth/auth-state.ts";
import { sendUnaryRequest } from "../net/grpc/client/unary-call.ts";
import { certifiedConnectionsOf, type CertifiedConnections } from "../net/grpc/tls/certified-connections.ts";
import { asksForClientCertificate, type ServerTls } from "../net/grpc/tls/tls-port.ts";
import { nativeRpcDescriptor, RpcClient } from "../net/rpc-client.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { RevocationDigest, RevocationDigests } from "../net/wire/wire.ts";
import type { CurrentCluster } from "../routing/calls/current-cluster.ts";

const POLL_INTERVAL_MS = 500;
const REPLY_TIMEOUT_MS = 2000;
/** How long a new connection waits for the members, so that a paused leader does not stall every client. */
const MAX_CONNECTION_DELAY_MS = 300;

const READ_DIGESTS_RPC = nativeRpcDescriptor("Certificates", "ReadRevocationDigests");

export class RevocationPoller {
  readonly #connections: CertifiedConnections | null;
  readonly #current: CurrentCluster;
  #known: Pick<RevocationDigests, "clusterId" | "revision"> = { clusterId: "", revision: 0 };
  #runningPoll: Promise<void> = Promise.resolve();
  /** The poll that begins when `#runningPoll` ends. All connections that arrive meanwhile share it. */
  #nextPoll: Promise<void> | null = null;
  #timer: ReturnType<typeof setInterval> | null = null;

  /** A port that asks for no certificates needs no polls. */
  constructor(tls: ServerTls | null, current: CurrentCluster) {
    this.#connections = tls !== null && asksForClientCertificate(tls) ? certifiedConnectionsOf(tls) : null;
    this.#current = current;
  }

  /** Call it before the port opens. `loadSaved` reads the users files of this machine, which hold until a member answers. */
  async start(loadSaved: () => Promise<AuthState>): Promise<void> {
    const connections = this.#connections;
    if (connections === null) return;
    this.#apply((await loadSaved().catch(nullIfRaftKvError))?.revocations.map(revocationDigestOf) ?? []);
    this.#timer = setInterval(() => connections.isEmpty || this.#poll(), POLL_INTERVAL_MS).unref();
  }

  stop(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
  }

  /** Asks the members at `addresses`. Call it before the calls that wait for a cluster are routed to it. */
  async askAddresses(addresses: readonly string[]): Promise<void> {
    if (this.#connections === null) return;
    const { dialer } = this.#current.authenticator;
    const clients = addresses.map((address) => new RpcClient("Certificates", address, dialer));
    await this.#askUntilOneAnswers(clients);
    for (const client of clients) client.close();
  }

  /** Resolves after a poll that begins now or later. */
  #poll(): Promise<void> {
    this.#nextPoll ??= this.#runningPoll.then(() => {
      this.#nextPoll = null;
      this.#runningPoll = this.#askCluster();
      return this.#runningPoll;
    });
    return this.#nextPoll;
  }

  /** Asks the leader, which has applied a revocation first. If it is unknown or slow, asks all members. */
  async #askCluster(): Promise<void> {
    const { connection } = this.#current;
    if (connection === null) return;
    const leader = connection.leader && connection.clientForMember(connection.leader.id);
    if (leader && (await Promise.race([this.#ask(leader), Bun.sleep(MAX_CONNECTION_DELAY_MS / 2)]))) return;
    await this.#askUntilOneAnswers(
      connection.cluster.members.flatMap(({ id }) => connection.clientForMember(id) ?? []),
    );
  }

  /** Later answers count too, if they are newer. */
  #askUntilOneAnswers(members: readonly Pick<RpcClient<"Certificates">, "grpc">[]): Promise<void> {
    return new Promise((resolve) => {
      const asked = members.map(async (member) => (await this.#ask(member)) && resolve());
      void Promise.all(asked).then(() => resolve());
    });
  }

  /** Applies a member's revocations if they are newer. Resolves to whether it has answered. */
  async #ask({ grpc }: Pick<RpcClient<"Certificates">, "grpc">): Promise<boolean> {
    const request = frameMessage(READ_DIGESTS_RPC.requestSerialize(this.#known));
    const answer = await new Promise<Buffer | null>((resolve) => {
      sendUnaryRequest(grpc, READ_DIGESTS_RPC.path, request, elasticTimeout(REPLY_TIMEOUT_MS), resolve);
    });
    if (answer === null) return false;
    const { clusterId, revision, isUnchanged, revocations } = READ_DIGESTS_RPC.responseDeserialize(answer);
    // An address may have passed to a member of another cluster.
    if (clusterId !== (this.#current.connection?.cluster.clusterId ?? clusterId)) return false;
    if (isUnchanged || (clusterId === this.#known.clusterId && revision <= this.#known.revision)) return true;
    this.#known = { clusterId, revision };
    this.#apply(revocations);
    return true;
  }

  #apply(revocations: readonly RevocationDigest[]): void {
    const index = new RevocationIndex(revocations);
    this.#connections?.setPolicy({
      isMember: () => false,
      isRevoked: (certificate) => index.isRevoked(certificate),
      refresh: () => Promise.race([this.#poll(), Bun.sleep(MAX_CONNECTION_DELAY_MS)]),
    });
  }
}
