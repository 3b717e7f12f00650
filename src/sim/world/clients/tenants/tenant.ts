/**
 * A client that logs in as a user, and checks each response against the simulator's reference model of the store.
 * Permissions and limits can change during a call, so the response must match at least one of the states that the model
 * passed through.
 */
import { ProtoFields } from "../../../../base/protobuf/proto-fields.ts";
import { GrpcError } from "../../../../net/grpc/status.ts";
import { check } from "../../../checks/violation.ts";
import type { AuthVerdict } from "../../../model/rights.ts";
import { withLaterUsers, type StoreModel } from "../../../model/store-model.ts";
import { DirectToServerClient } from "../direct-client.ts";
import { errorMessageUnlessFaultInduced, type SimEndpoint, type SingleCallOptions } from "../etcd-call.ts";
import { etcdRequest, type SimEtcdRequest } from "../etcd-messages.ts";
import { LimitChecker } from "./limit-check.ts";
import { usesLocalAuthState, requiredRights } from "./required-rights.ts";
import { type LoginSession, TenantCall } from "./tenant-call.ts";

/** Classifies an error message as an authorization result. An error unrelated to authorization counts as "allowed". */
export function authVerdictFromError(error: string): AuthVerdict {
  if (/permission denied|no role of|needs the user root/.test(error)) return "permission denied";
  if (/user name is empty|needs a user/.test(error)) return "user name is empty";
  return error.includes("invalid auth token") ? "invalid auth token" : "allowed";
}

export class Tenant extends DirectToServerClient {
  loginSession: LoginSession | null = null;
  /** Whether the client must log in, because it has no token yet or a server has rejected its token. */
  needsLogin = true;
  readonly model: StoreModel = this.cluster.checks.stateMachineChecker.model;
  readonly #limitChecker = new LimitChecker(this.cluster);

  async logIn(user: string, password: string): Promise<void> {
    const { timeline } = this.cluster;
    const [sentUs, { index }] = [timeline.nowUs, this.model.currentState];
    const asked = etcdRequest("Auth/Authenticate", [1, user], [2, password]);
    const endpoint = this.pickEndpoint();
    const answer = await super.call(asked, { user, password }, endpoint, {
      caller: new TenantCall(this, endpoint),
    });
    const found = answer instanceof GrpcError ? errorMessageUnlessFaultInduced(answer) : answer && "a token";
    const states = this.model.statesFrom(index).map(({ authState }) => authState);
    const possible = states.map(({ isEnabled, passwords }): string => {
      if (!isEnabled) return "authentication is not enabled";
      return passwords.get(user) === password
        ? "a token"
        : "authentication failed, invalid user ID or password";
    });
    check("Rights", found === null || possible.includes(found), () => `the login of ${user} gets ${found}`);
    // Discard the token if authentication was disabled or re-enabled during the login. Enabling authentication
    // invalidates earlier tokens, and the client cannot tell whether this token was issued before or after that.
    const { tokenEpoch } = this.model.currentState.authState;
    if (
      !(answer instanceof ProtoFields) ||
      states.some((each) => !each.isEnabled || each.tokenEpoch !== tokenEpoch)
    )
      return;
    this.loginSession = {
      user,
      password,
      tokenEpoch,
      token: answer.byteStringField(2),
      loginSentAtUs: sentUs,
    };
    this.needsLogin = false;
  }

  /**
   * Makes a call, and checks that the server enforced permissions and limits correctly. Resolves to null if no answer
   * arrives or access is denied.
   */
  override async call(
    asked: SimEtcdRequest,
    detail: object,
    endpoint: SimEndpoint = asked.method.startsWith("raft.") ? this.pickServer() : this.pickEndpoint(),
    options: Partial<SingleCallOptions> = {},
  ): Promise<ProtoFields | GrpcError | null> {
    const [call, { index }, { method }] = [new TenantCall(this, endpoint), this.model.currentState, asked];
    const checkLimits = this.#limitChecker.createCheckForCall(asked, call);
    const answer = await super.call(asked, { user: call.loginSession?.user, ...detail }, endpoint, {
      ...options,
      caller: call,
    });
    const [, ...entries] = this.model.statesFrom(index);
    const own = entries.filter(({ command }) => command.author?.split(" ")[0] === call.uniqueClientAddress);
    checkLimits(answer, own);
    const error = answer instanceof GrpcError ? errorMessageUnlessFaultInduced(answer) : answer && "";
    if ((error === null && own.length === 0) || error?.includes("duplicate key")) return answer;
    const found = authVerdictFromError(error ?? "");
    const points = this.model.statesFrom(usesLocalAuthState(asked) ? call.oldestServableIndex : index);
    // The two APIs report a missing token differently. Map RaftKV's "needs the user root" to etcd's "user name is
    // empty".
    const lacksToken = call.token === null && error?.includes("needs the user root") === true;
    if (method === "Auth/AuthStatus" && call.token === null) return answer;
    // etcd authorizes each key of a transaction separately, so a transaction without keys needs no login.
    if (method === "KV/Txn" && call.token === null && requiredRights(asked).length === 0) {
      check(
        "Rights",
        found === "allowed" && own.length === 0,
        () => `a transaction without keys: ${found}, ${own.length} entries`,
      );
      return answer;
    }
    const rights = requiredRights(asked);
    const dependsOnLocalKeys = usesLocalAuthState(asked) && rights.some(({ kind }) => kind === "lease");
    call.checkAuthorization(
      method,
      lacksToken ? "user name is empty" : found,
      dependsOnLocalKeys ? withLaterUsers(points) : points,
      rights,
    );
    for (const { command } of own) {
      // Each log entry must come from an allowed call, and name the caller as its author. Lock and Campaign can leave
      // entries even if they are denied: they create a key before they wait, and delete it if permission is revoked
      // during the wait. For them, check only the first entry of an allowed call.
      if (/\/(Lock|Campaign)$/.test(method) && (found !== "allowed" || command !== own[0]?.command)) continue;
      const user = command.author?.split(" ")[1];
      const isNamed =
        command.kind === "auth" ||
        user === call.loginSession?.user ||
        (user === undefined && points.some(({ authState }) => !authState.isEnabled));
      check("Rights", found === "allowed", () => `${method} is refused, and is in the log`);
      check(
        "Stamps",
        isNamed,
        () => `${method} by ${call.loginSession?.user} has the author ${command.author}`,
      );
    }
    const isWrite = /\/(Put|DeleteRange|LeaseGrant)$/.test(method) && answer instanceof ProtoFields;
    check(
      "Stamps",
      !isWrite || own.length > 0,
      () => `no entry has the address of an acknowledged ${method}`,
    );
    this.needsLogin ||= found === "invalid auth token" || found === "user name is empty";
    return found === "allowed" ? answer : null;
  }
}
