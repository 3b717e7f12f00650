import type { ProtoFields } from "../../../../base/protobuf/proto-fields.ts";
import { isEmptyRange, prefixKeyRange, type KeyRange } from "../../../../engine/kv/key-range.ts";
import { check } from "../../../checks/violation.ts";
import { expectedAuthVerdict } from "../../../model/rights.ts";
import type { ModelSnapshot } from "../../../model/store-model.ts";
import { EtcdCall } from "../etcd-call.ts";
import { parseResponseHeader, etcdRequest } from "../etcd-messages.ts";
import { watchCreateMessage, parseWatchMessage } from "../watch-messages.ts";
import { authVerdictFromError, type Tenant } from "./tenant.ts";
import { TenantCall } from "./tenant-call.ts";

const MAX_STREAM_DURATION_US = 4_000_000;
const WATCH_OPTIONS = {
  wantsPuts: true,
  wantsDeletions: true,
  wantsFormer: false,
  wantsProgress: false,
  mayBeSplit: false,
};

/**
 * Opens a watch on `watched` for a random time. If `watched` is null, opens an election's Observe stream instead.
 * Checks that the server ends the stream when the user loses read permission, and not before.
 */
export function checkStreamAuthorization(tenant: Tenant, watched: KeyRange | null): void {
  const { cluster, model, loginSession } = tenant;
  const range = watched ?? prefixKeyRange("queue/");
  if (isEmptyRange(range)) return;
  const asked =
    watched === null
      ? etcdRequest("v3electionpb.Election/Observe", [1, "queue"])
      : { method: "Watch/Watch", body: watchCreateMessage(0, { ...WATCH_OPTIONS, range }, 0) };
  const endpoint = tenant.pickEndpoint();
  const [caller, rights] = [new TenantCall(tenant, endpoint), [{ kind: "read", range }] as const];
  let isOpen = false;
  // An open stream survives the expiry of its token, but not a change of its user's password.
  const mayGoOn = (point: ModelSnapshot): boolean =>
    expectedAuthVerdict(
      point,
      model.history,
      loginSession && { ...loginSession, tokenEpoch: point.authState.tokenEpoch },
      rights,
    ) === "allowed";
  const judge = (error: string, revision: number): void => {
    const [found, points] = [authVerdictFromError(error), model.statesFrom(caller.oldestServableIndex)];
    tenant.recordTraceEvent(`${asked.method}: ${found}`, { user: loginSession?.user, range, revision });
    // A denial is correct if either of these was true at some time since the call arrived:
    // - The user lacked permission.
    // - Authentication was disabled. A stream that opens in that state has no user, so it is denied once authentication
    //   is enabled.
    if (
      found === "permission denied" &&
      points.some((point) => !point.authState.isEnabled || !mayGoOn(point))
    )
      return;
    // Once the stream is open, its token's age does not matter. Only a change of users can end it.
    if (isOpen && found === "invalid auth token")
      return check(
        "No false error",
        points.some((point) => !mayGoOn(point) || point.authState.tokenEpoch !== loginSession?.tokenEpoch),
        () =>
          `at ${endpoint.name}, ${asked.method} by ${loginSession?.user} ends because its token has expired`,
      );
    if (!isOpen) caller.checkAuthorization(asked.method, found, points, rights);
    isOpen = true;
    check(
      "Rights",
      found === "allowed"
        ? points.some((point) => point.revision >= revision && mayGoOn(point))
        : found !== "permission denied",
      () => {
        return `${asked.method} by ${loginSession?.user} at revision ${revision} is wrongly answered: ${found}`;
      },
    );
  };
  const receive = (response: ProtoFields): void => {
    if (watched === null) judge("", parseResponseHeader(response).revision);
    else
      judge(
        response.byteStringField(6),
        parseWatchMessage(response).events.at(-1)?.keyValue.modRevision ?? 0,
      );
  };
  const call = new EtcdCall(cluster, endpoint, asked, {
    caller,
    isUnary: false,
    onResponse: receive,
    onError: (error) => {
      if (error !== null && authVerdictFromError(error.message) !== "allowed") judge(error.message, 0);
      // A frontend ends a stream in this way if it cannot resume a watch. Without fragments, only the token can be the cause.
      else if (error?.message.includes("cannot continue this stream")) judge("invalid auth token", 0);
    },
  });
  cluster.timeline.schedule(cluster.random.int(1, MAX_STREAM_DURATION_US), () => call.close());
}
