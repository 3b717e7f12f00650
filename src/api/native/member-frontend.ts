/**
 * Serves the FrontEnd service at a member, so that the CLI and the dashboard work without a frontend. Reads and writes
 * use the same code as etcd's API (member-keys.ts). For status and membership changes, the member calls the other
 * members as a frontend would.
 */
import type { PeerAddress } from "../../base/config/peers.ts";
import type { MemberStatus, ServerStatus, ReportArchivedArgs, Recipient } from "../../net/wire/wire.ts";
import { CurrentCluster } from "../../routing/calls/current-cluster.ts";
import { MembershipProxy } from "../../routing/calls/membership.ts";
import { broadcastArchiveReport, backupRelayService } from "../backup/backup-relay.ts";
import { backupService } from "../backup/backup-service.ts";
import { createLoadServiceHandlers, type LocalLoadStatsSource } from "../load/load-service.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import { frontEndService, createProcessManagerThatRefuses } from "./frontend-service.ts";
import { serverStatus } from "./key-value-service.ts";
import { createListMethod, type ListContext } from "./list-method.ts";
import type { ServedMethod } from "../calls/pipeline.ts";
import { createMemberKeyHandlers } from "./member-keys.ts";
import { withNamesAndEtcdIds } from "../../health/member-names.ts";
import { createCompareMembersHandler } from "./member-comparison.ts";
import { journalService } from "../journal/journal-service.ts";
import { createExpiringClientCertsHandler } from "./expiring-clients.ts";

interface MemberContext extends ListContext {
  /** Address overrides from --via: this member dials these peers at other addresses than their advertised ones. */
  readonly peerAddressOverrides: readonly PeerAddress[];
  readonly loadAccounting: LocalLoadStatsSource["loadAccounting"];
  readonly timeSeriesRecorder: LocalLoadStatsSource["timeSeriesRecorder"];
  readonly nowEpochMs: () => number;
  readonly callerNeedsPeerUrls?: (call: CallContext) => boolean;
}

export class FrontEndServicesOnMember {
  readonly handlersOfFrontEndService: Handlers<"FrontEnd">;
  readonly listMethod: ServedMethod;
  readonly handlersOfBackupService: Handlers<"Backup">;
  readonly handlersOfLoadService: Handlers<"Load">;
  readonly handlersOfJournalService: Handlers<"Journal">;
  readonly #context: MemberContext;
  readonly #currentCluster: CurrentCluster;
  #isClosed = false;

  constructor(context: MemberContext) {
    const current = new CurrentCluster(context.authenticator, {
      addresses: new Map(context.peerAddressOverrides.map(({ id, address }) => [id, address])),
    });
    const names: LocalLoadStatsSource["memberNames"] = () => serverStatus(context).names ?? [];
    const journal = journalService(current, {
      ...context,
      memberNames: names,
      isRoot: (call) => context.rightsOf(call).mayManage,
    });
    this.handlersOfJournalService = {
      Events: this.#withRefreshedMemberList(journal.Events),
      Timeline: this.#withRefreshedMemberList(journal.Timeline),
    };
    const service = frontEndService({
      handleTimelineRpc: journal.Timeline,
      currentCluster: current,
      handleCompareMembersRpc: this.#withLazyConnection(
        createCompareMembersHandler(current, context.clock, context.node),
      ),
      membership: new MembershipProxy(current),
      serverManager: createProcessManagerThatRefuses("member"),
      version: context.version,
      // This hook has nothing to do at a member, because the port's AuthGuard has already authorised the caller.
      authorizeServerControl: async () => {},
      rightsFromLocallySavedUsers: async (call) => context.rightsOf(call),
    });
    this.#context = context;
    this.#currentCluster = current;
    const tellOthers = this.#withLazyConnection((report: ReportArchivedArgs, call: CallContext) => {
      // `current` is not notified of membership changes, so refresh its member list if it is stale.
      if (!isMemberListCurrent(current, context)) void current.refreshMemberList();
      return broadcastArchiveReport(current, report, call, context.identity.serverId);
    });
    const backup = backupService({ ...context, broadcastBackupProgress: tellOthers });
    const forgetAtLeader = this.#withLazyConnection(backupRelayService(current).ForgetArchive);
    this.handlersOfBackupService = {
      ...backup,
      ForgetArchive: (args, call) =>
        (args.to === undefined && context.node.status().role !== "leader"
          ? forgetAtLeader
          : backup.ForgetArchive)(args, call),
    };
    const load = createLoadServiceHandlers(current, { ...context, memberNames: names });
    this.handlersOfLoadService = {
      Top: this.#withRefreshedMemberList(load.Top),
      Series: this.#withRefreshedMemberList(load.Series),
    };
    this.listMethod = createListMethod(context);
    this.handlersOfFrontEndService = {
      ...service,
      ...createMemberKeyHandlers(context),
      Status: this.#withLazyConnection(async (request, call) => {
        if (!isMemberListCurrent(current, context)) await current.refreshMemberList();
        const { members = [], ...status } = await service.Status(request, call);
        const memberId = context.identity.serverId;
        return {
          ...status,
          memberId,
          members: withNamesAndEtcdIds(
            members.map((member) => this.#fillInLocalStatus(member as MemberStatus)),
          ),
        };
      }),
      ExpiringClients: this.#withLazyConnection(createExpiringClientCertsHandler(current, context.identity)),
      WhoAmI: async (_, call) => context.rightsOf(call),
      AddMember: this.#withLazyConnection(service.AddMember),
      PromoteMember: this.#withLazyConnection(service.PromoteMember),
      RemoveMember: this.#withLazyConnection(service.RemoveMember),
      TransferLeadership: this.#withLazyConnection(service.TransferLeadership),
    };
  }

  close(): void {
    this.#isClosed = true;
    this.#currentCluster.set(null);
  }

  /**
   * Wraps a handler so that it connects to the cluster on first use. The constructor cannot connect, because a joining
   * server does not know the other members yet.
   */
  #withLazyConnection<A extends readonly unknown[], R>(handler: (...args: A) => R): (...args: A) => R {
    return (...args) => {
      if (this.#currentCluster.connection === null && !this.#isClosed) {
        const { clusterId = "", members = [] } = serverStatus(this.#context);
        if (members.length > 0) this.#currentCluster.set({ clusterId, members });
      }
      return handler(...args);
    };
  }

  /** Wraps a handler that calls all members, so that it first refreshes a stale member list. */
  #withRefreshedMemberList<A extends Recipient, R>(
    handler: (args: A, call: CallContext) => R | Promise<R>,
  ): (args: A, call: CallContext) => Promise<R> {
    return this.#withLazyConnection(async (args: A, call: CallContext) => {
      if (args.to === undefined && !isMemberListCurrent(this.#currentCluster, this.#context))
        await this.#currentCluster.refreshMemberList();
      return handler(args, call);
    });
  }

  /**
   * A member can fail to reach itself when it collects the statuses: a one-member cluster works even if its advertised
   * peer URL is unreachable. In that case, this fills in the member's own status directly.
   */
  #fillInLocalStatus(member: MemberStatus): MemberStatus {
    if (member.reachable || member.id !== this.#context.identity.serverId) return member;
    return { ...member, reachable: true, server: serverStatus(this.#context) as ServerStatus };
  }
}

/** Returns whether the connection's member list matches this member's Raft configuration. */
function isMemberListCurrent({ connection }: CurrentCluster, { node, addresses }: MemberContext): boolean {
  const known = connection?.cluster.members.map(({ id, address }) => `${id} ${address}`);
  const own = node
    .status()
    .configuration.map((member) => `${member.id} ${addresses.advertisedAddress(member)}`);
  return known?.join() === own.join();
}
