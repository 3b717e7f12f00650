/**
 * A member cannot answer a term poll while it reads a copy of its files, and the reading takes longer the more data
 * there is. So the member tells the other voters that it is reading, and they wait for it (copied-member.ts).
 *
 * The notice is the error with which the member rejects Status. Any caller may send Status, so the member does not need
 * to know yet whether authentication is enabled.
 */
import {
  isReadingCopyNotice,
  MEMBER_READING_COPY_ERROR_REASON,
} from "../../../routing/calls/server-clients.ts";
import { askAll } from "../../../base/ask-all.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import { askStatus } from "../../../net/probe.ts";
import { type FileRepairContext, type MemberSetupContext, serveRpcsDuringStartup } from "./new-server.ts";

const STATUS_TIMEOUT_MS = 2000;
const READING_MESSAGE = "is reading a copy of its files";

/** Opens the ports if necessary, and gives the notice until the next stage of the startup installs its own handlers. */
export function announceReadingCopy(server: FileRepairContext): Promise<void> {
  const notice = new GrpcError(STATUS.unavailable, READING_MESSAGE, [], MEMBER_READING_COPY_ERROR_REASON);
  return serveRpcsDuringStartup(
    server,
    server.listeningPorts,
    { Status: () => Promise.reject(notice) },
    () => READING_MESSAGE,
  );
}

/** Resolves to those of `addresses` at which a member gives the notice. */
export async function findMembersReadingCopies(
  { authenticator }: MemberSetupContext,
  addresses: readonly string[],
): Promise<readonly string[]> {
  const outcomes = await askAll(addresses, (address) =>
    askStatus(authenticator.dialer, address, STATUS_TIMEOUT_MS),
  );
  return outcomes
    .filter(({ answer }) => answer instanceof RaftKvError && isReadingCopyNotice(answer))
    .map(({ member }) => member);
}
