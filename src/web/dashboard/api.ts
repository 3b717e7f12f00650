/** Calls the JSON gateway of the frontend or member that has served the page. */
import { classifyError, hasErrorName } from "../../client/core/classify.ts";
import type { Permission } from "../../engine/kv/auth/permission.ts";
import { GrpcError } from "../../net/grpc/status.ts";
import type { CallerRights, ClusterStatus, ServiceRpcs, WireReply, AsJson } from "../../net/wire/wire.ts";
import { plainErrorText } from "./error-text.ts";
import { capitalizedMessage } from "./format.ts";

/**
 * Returns the sessionStorage key of the login token. A cookie is not used, because it would also be sent to all other
 * ports of the host. The key has the page's path, because a proxy may serve several clusters under one host name.
 */
function tokenStorageKey(): string {
  return `raftkv-token${location.pathname.slice(0, -1)}`;
}

const CALL_TIMEOUT_MS = 40_000;

/** Dispatches the event "refused" when the cluster rejects the login token. */
export const tokenEvents = new EventTarget();

/** The error of a write that may or may not take effect. */
export class UnknownOutcomeError extends Error {}

/** A gRPC status, or a reply of raft.proto that reports a failure. */
type ErrorJson =
  | { readonly code?: number; readonly message?: string; readonly error?: undefined }
  | Pick<WireReply, "code" | "error">;

/** The error of a call whose reply reports a failure. */
class FailedReplyError extends Error {
  readonly reply: object;

  constructor(reply: Pick<WireReply, "error">) {
    super(plainErrorText(reply.error));
    this.reply = reply;
  }
}

export interface ViewerRights extends Omit<CallerRights, "permissions"> {
  readonly permissions: readonly Permission[];
}

/**
 * Sends a POST to the JSON gateway, and resolves when the response headers arrive. Rejects with a user-facing error
 * whose `cause` is the gRPC error. `serverTimeoutMs` replaces the frontend's default timeout of a few seconds.
 */
export async function post(
  path: string,
  request: object,
  signal: AbortSignal,
  serverTimeoutMs?: number,
): Promise<Response> {
  const token = sessionStorage.getItem(tokenStorageKey());
  const headers = {
    ...(token !== null && { authorization: token }),
    ...(serverTimeoutMs !== undefined && { "grpc-timeout": `${serverTimeoutMs}m` }),
  };
  const response = await fetch(`./v3/${path}`, {
    method: "POST",
    headers,
    body: JSON.stringify(request),
    signal,
  }).catch((cause: unknown) => {
    throw new Error(`RaftKV does not answer at ${location.host}.`, { cause });
  });
  if (response.ok) return response;
  const failure: ErrorJson = (await response.json().catch(() => null)) ?? {};
  if (typeof failure.error === "string") throw new FailedReplyError(failure);
  const { code, message } = failure;
  if (typeof code === "number" && typeof message === "string")
    throw errorForUser(new GrpcError(code, message));
  throw new Error(`RaftKV, or a proxy before it, answers with HTTP status ${response.status}.`);
}

/** Converts the gRPC error of a call or a watch to a user-facing error, and reports a refused token to `tokenEvents`. */
export function errorForUser(cause: GrpcError): Error {
  if (!hasErrorName(cause, "invalidToken", "oldToken"))
    return new Error(plainErrorText(cause.message), { cause });
  tokenEvents.dispatchEvent(new Event("refused"));
  return new Error("Your login has expired. Log in again.", { cause });
}

/** Resolves to the JSON in the body of a response. Rejects with a user-facing error. */
export async function readAnswer<Answer>(response: Response): Promise<Answer> {
  return parseAnswer(await response.text().catch(throwConnectionLost));
}

/** Yields the JSON in each line of a streamed response. Throws a user-facing error. */
export async function* readAnswerLines<Answer>({ body }: Response): AsyncGenerator<Answer> {
  if (body === null) return;
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read().catch(throwConnectionLost);
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) yield parseAnswer<Answer>(line);
  }
}

function throwConnectionLost(cause: unknown): never {
  throw new Error(`The connection to RaftKV at ${location.host} was lost.`, { cause });
}

function parseAnswer<Answer>(text: string): Answer {
  try {
    return JSON.parse(text);
  } catch (cause) {
    throw new Error(`The answer from ${location.host} is not one of RaftKV. A proxy may have replaced it.`, {
      cause,
    });
  }
}

export async function call<Answer>(
  path: string,
  request: object = {},
  timeoutMs = CALL_TIMEOUT_MS,
): Promise<Answer> {
  return readAnswer(await post(path, request, AbortSignal.timeout(timeoutMs)));
}

/**
 * Makes a call that writes. If the call fails with an unknown outcome, the error message warns that the write may still
 * take effect.
 */
export async function sendWriteRequest<Answer>(path: string, request: object): Promise<Answer> {
  try {
    return await call<Answer>(path, request);
  } catch (error) {
    const meaning = classifyError(error);
    if (meaning !== null && meaning.code !== "unavailable") throw error;
    throw new UnknownOutcomeError(
      `${capitalizedMessage(error).replace(/\.$/, "")}. It is unknown whether the change takes effect.`,
      { cause: error },
    );
  }
}

/** Calls one of the frontend's cluster management methods. Rejects if the reply has an error. */
export async function callClusterManagementRpc<
  M extends "NewCluster" | "StartServer" | "StopServer" | "TransferLeadership",
>(method: M, request: ServiceRpcs["FrontEnd"][M]["request"]): Promise<void> {
  await call(`raftkv/${method}`, request);
}

/** Resolves to the status, also if it reports that there is no cluster yet. */
export async function fetchStatus(timeoutMs?: number): Promise<ClusterStatus> {
  try {
    return await call<ClusterStatus>("raftkv/Status", {}, timeoutMs);
  } catch (error) {
    if (error instanceof FailedReplyError) return error.reply as ClusterStatus;
    throw error;
  }
}

export async function fetchRights(): Promise<ViewerRights> {
  const rights = await call<AsJson<CallerRights>>("raftkv/WhoAmI");
  const permissions = rights.permissions.map(({ start, end, access }) => {
    return { range: { start: atob(start), end: end === "" ? null : atob(end) }, access };
  });
  return { ...rights, permissions };
}

export async function logIn(name: string, password: string): Promise<void> {
  const { token } = await call<{ readonly token: string }>("auth/authenticate", { name, password });
  sessionStorage.setItem(tokenStorageKey(), token);
}

export function logOut(): void {
  sessionStorage.removeItem(tokenStorageKey());
}

export function hasToken(): boolean {
  return sessionStorage.getItem(tokenStorageKey()) !== null;
}
