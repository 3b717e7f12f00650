/** Refuses the Raft messages of a member whose release is too old (rule V4). A message names no release, so its sender is asked. */
import type { Authenticator } from "../../auth/identity.ts";
import { RaftKvError } from "../../base/errors.ts";
import { MIN_SERVING_CLUSTER_VERSION } from "../../engine/kv/cluster-version.ts";
import type { Node } from "../../engine/node/node.ts";
import { findMemberById } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";
import type { MemberAddressBook } from "../../net/member-addresses.ts";
import { OLD_RELEASE_ADVICE, whyReleaseIsTooOld } from "../../net/old-release.ts";
import { probeAll } from "../../net/probe.ts";

const STATUS_TIMEOUT_MS = 2000;

interface Context {
  readonly node: Pick<Node, "clusterVersion" | "status">;
  readonly identity: ServerIdentity;
  readonly authenticator: Authenticator;
  readonly addresses: MemberAddressBook;
}

export class OldSenderCheck {
  readonly #context: Context;
  /** Why each connection's sender is too old, or null. A refusal is forgotten, because a proxy's connection can outlast an upgrade. */
  readonly #verdicts = new WeakMap<object, Promise<string | null>>();

  constructor(context: Context) {
    this.#context = context;
  }

  /** From the lowest serving version on, an old member lacks a committed entry, and can neither lead nor win a vote. */
  get mayBeOld(): boolean {
    return this.#context.node.clusterVersion < MIN_SERVING_CLUSTER_VERSION;
  }

  /** Rejects if the sender reports an old release. A sender that cannot be asked passes, so that one-way links keep working. */
  async refuseIfOld(sender: MemberId, connection: object): Promise<void> {
    const why = await this.#verdicts.getOrInsertComputed(connection, () => this.#ask(sender));
    if (why === null) return;
    this.#verdicts.delete(connection);
    throw new RaftKvError("failedPrecondition", `server ${sender} is too old: ${why}. ${OLD_RELEASE_ADVICE}`);
  }

  async #ask(sender: MemberId): Promise<string | null> {
    const { node, identity } = this.#context;
    const member = findMemberById(node.status().configuration, sender);
    if (!member) return null;
    const [status] = await probeAll(this.#context, [member], identity.clusterId, STATUS_TIMEOUT_MS);
    return whyReleaseIsTooOld(status?.version ?? "");
  }
}
