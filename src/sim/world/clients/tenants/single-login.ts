/**
 * A program that logs in once, as many etcd clients do. Its token must stay valid while it is used, also when the leader
 * changes. A second token is left unused, and must expire (rule W11).
 */
import { ProtoFields } from "../../../../base/protobuf/proto-fields.ts";
import { check } from "../../../checks/violation.ts";
import { TOKEN_LIFETIME_MS } from "../../../model/rights.ts";
import type { DirectToServerClient } from "../direct-client.ts";
import { GrpcError } from "../../../../net/grpc/status.ts";
import type { SimEndpoint } from "../etcd-call.ts";
import { etcdRequest } from "../etcd-messages.ts";
import type { SimProgram } from "../programs/program.ts";

const LIFETIME_US = 1000 * TOKEN_LIFETIME_MS;
const MAX_PAUSE_US = LIFETIME_US / 10;
/** A frontend's proof of a renewal may be older than the last use by a pause, and by the interval between two proofs. */
const CERTAINLY_RENEWED_US = 0.7 * LIFETIME_US;
const PROGRAMS_LOGGED_IN_US = 120_000;

/** Runs while the cluster is promised to be healthy. Does nothing without authentication, or with inexact clocks. */
export async function runSingleLoginUser(
  client: DirectToServerClient,
  programs: readonly SimProgram[],
): Promise<void> {
  const { random, timeline, checks, settings } = client.cluster;
  const { isEnabled, passwords } = checks.stateMachineChecker.model.currentState.authState;
  if (!isEnabled || settings.clockDrift > 0) return;
  const endpoint = client.pickEndpoint();
  const login = etcdRequest("Auth/Authenticate", [1, "root"], [2, passwords.get("root") ?? ""]);
  const logIn = async (): Promise<string | null> => {
    const answer = await client.call(login, {}, endpoint);
    return answer instanceof ProtoFields ? answer.byteStringField(2) : null;
  };
  // A program that logs in at the same moment gets the same token, and keeps it valid. Most log in right away.
  await client.sleep(PROGRAMS_LOGGED_IN_US);
  const idleToken = await logIn();
  const idleSinceUs = timeline.nowUs;
  // Tokens that are issued in the same millisecond are equal.
  await client.sleep(2000);
  let acceptedAtUs = timeline.nowUs;
  const token = await logIn();
  if (token === null || idleToken === null) return;
  while (await client.sleep(random.int(1, MAX_PAUSE_US))) {
    const sentAtUs = timeline.nowUs;
    const verdict = await useToken(client, endpoint, token);
    const hasEndpointFailed = checks.availabilityChecker
      .disturbancesSince(idleSinceUs)
      ?.some(({ target }) => target === endpoint);
    if (hasEndpointFailed !== false || timeline.nowUs - acceptedAtUs > CERTAINLY_RENEWED_US) return;
    check(
      "No false error",
      verdict !== "refused",
      () => `at ${endpoint.name}, a token expires although it is in use`,
    );
    if (verdict === "accepted") acceptedAtUs = sentAtUs;
    if (sentAtUs - idleSinceUs > LIFETIME_US + MAX_PAUSE_US && random.chance(0.3)) {
      const isAccepted = (await useToken(client, endpoint, idleToken)) === "accepted";
      const isUsed = programs.some(({ usedTokens }) => usedTokens.has(idleToken));
      check("Rights", !isAccepted || isUsed, () => `at ${endpoint.name}, an unused token does not expire`);
    }
  }
}

async function useToken(
  client: DirectToServerClient,
  endpoint: SimEndpoint,
  token: string,
): Promise<"accepted" | "refused" | "unknown"> {
  const caller = { token, uniqueClientAddress: "fd00::1" };
  const answer = await client.call(etcdRequest("KV/Range", [1, "k"]), {}, endpoint, { caller });
  if (answer instanceof ProtoFields) return "accepted";
  return answer instanceof GrpcError && answer.reason === "invalidToken" ? "refused" : "unknown";
}
