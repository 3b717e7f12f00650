/** The service Load of raft.proto. A member or a frontend asks all members for their tables, in the caller's name, and adds them up. */
import { describeError, RaftKvError } from "../../base/errors.ts";
import type { CurrentCluster } from "../../client/current-cluster.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { MemberLoad, TopArgs, TopReply } from "../../net/wire/wire.ts";
import { MAX_ROWS, MAX_SECONDS } from "../../net/wire/arguments.ts";
import { passOn } from "../pass-on.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import type { Accounting } from "./accounting.ts";
import { LoadTables } from "./load-tables.ts";
import type { Identity } from "../../engine/storage/identity.ts";

const DEFAULT_SECONDS = 5;
const DEFAULT_ROWS = 20;

/** A member that takes longer is named as missing. */
const MEMBER_TIMEOUT_MS = 1500;

/** The member that serves the call. */
export interface OwnLoad {
  readonly identity: Pick<Identity, "clusterId" | "serverId">;
  /** null: it is turned off. */
  readonly accounting: Pick<Accounting, "read"> | null;
  /** Of all members. */
  readonly names: () => readonly { readonly id: MemberId; readonly name: string }[];
}

/** `own` is null at a frontend. */
export function loadService(current: CurrentCluster, own: OwnLoad | null): Handlers<"Load"> {
  return {
    Top: async (args, call) => {
      const seconds = within(args.seconds, MAX_SECONDS, "seconds") || DEFAULT_SECONDS;
      const limit = within(args.limit, MAX_ROWS, "limit") || DEFAULT_ROWS;
      if (args.to !== undefined && own !== null) return ownTables(own, { ...args, seconds });
      const { connection } = current;
      if (connection === null) throw new RaftKvError("unavailable", current.absence.error);
      const { clusterId, members } = connection.cluster;
      if (args.to !== undefined) return ask(current, { ...args, seconds }, call);
      const answers = await Promise.all(
        members.map(async ({ id }): Promise<Answer> => {
          const request = { seconds, limit, clusterId, to: id };
          try {
            const isOwn = id === own?.identity.serverId;
            return { id, reply: isOwn ? ownTables(own, request) : await ask(current, request, call) };
          } catch (error) {
            if (error instanceof GrpcError || error instanceof RaftKvError) return { id, error };
            throw error;
          }
        }),
      );
      // A frontend leaves the check of the rights to the members. One that is behind may not know that they are needed.
      const refusal = answers.find(({ error }) => isRefusal(error))?.error;
      if (own === null && refusal !== undefined) throw refusal;
      if (own === null && answers.every(({ reply }) => reply === undefined)) {
        const reasons = answers.map(({ id, error }) => `member ${id}: ${explained(error)}`);
        throw new RaftKvError("failedPrecondition", `no member has told its load: ${reasons.join("; ")}`);
      }
      return addedUp(answers, limit, own?.names() ?? []);
    },
  };
}

interface Answer {
  readonly id: MemberId;
  readonly reply?: TopReply;
  readonly error?: Error;
}

function addedUp(answers: readonly Answer[], limit: number, known: ReturnType<OwnLoad["names"]>): TopReply {
  const replies = answers.flatMap(({ reply }) => reply ?? []);
  const tables = new LoadTables();
  for (const reply of replies) tables.addRaw(reply);
  const names = [...known, ...replies.flatMap(({ members }) => members)];
  return {
    windowMs: Math.max(1, ...replies.map(({ windowMs }) => windowMs)),
    ...tables.ranked(limit),
    members: answers.map(({ id, reply, error }): MemberLoad => ({
      id,
      name: names.find((each) => each.id === id && each.name !== "")?.name ?? "",
      error: reply === undefined ? explained(error) : "",
      load: reply?.total ?? null,
    })),
  };
}

function ownTables({ identity, accounting, names }: OwnLoad, { seconds, clusterId, to }: TopArgs): TopReply {
  if (to !== identity.serverId || (clusterId !== "" && clusterId !== identity.clusterId)) {
    const what = `this is member ${identity.serverId} of cluster ${identity.clusterId}`;
    throw new RaftKvError("failedPrecondition", `another member was asked for: ${what}`);
  }
  if (accounting === null) throw new RaftKvError("failedPrecondition", "its accounting is turned off");
  const { windowMs, tables } = accounting.read(seconds);
  const members = names().map(({ id, name }) => ({ id, name, error: "", load: null }));
  return { windowMs, ...tables.raw(), members };
}

/** Rejects with GrpcError or RaftKvError. */
function ask(
  { connection, authenticator }: CurrentCluster,
  args: TopArgs,
  call: CallContext,
): Promise<TopReply> {
  const client = connection?.client(args.to ?? -1) ?? null;
  if (client === null)
    return Promise.reject(new RaftKvError("invalidArgument", `there is no member ${args.to}`));
  const timeoutMs = Math.max(1, Math.min(MEMBER_TIMEOUT_MS, 0.8 * (call.remainingMs ?? Infinity)));
  return passOn({ authenticator, call, timeoutMs }, client, ["Load", "Top"], args) as Promise<TopReply>;
}

function isRefusal(error: Error | undefined): boolean {
  const refusals: readonly number[] = [STATUS.permissionDenied, STATUS.unauthenticated];
  return error instanceof GrpcError && refusals.includes(error.status);
}

function explained(error: Error | undefined): string {
  const status = error instanceof GrpcError ? error.status : null;
  if (status === STATUS.unimplemented) return "its release is too old to count load: upgrade it";
  return status === STATUS.deadlineExceeded ? "it did not answer in time" : describeError(error);
}

function within(value: number, max: number, name: string): number {
  if (value >= 0 && value <= max) return value;
  throw new RaftKvError("invalidArgument", `${name} must be from 1 to ${max}, not ${value}`);
}
