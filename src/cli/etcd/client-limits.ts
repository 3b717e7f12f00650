/** Converts etcd's flags for request limits and authentication tokens to server options. */
import { loadJwtKeys } from "../../auth/jwt.ts";
import { DEFAULT_BCRYPT_COST } from "../../auth/passwords.ts";
import { createLogger } from "../../base/observability/logger.ts";
import { MAX_CONFIGURABLE_REQUEST_BYTES } from "../../net/wire/arguments.ts";
import type { ServerOptions } from "../../server/options.ts";
import type { EtcdFlags } from "./flag-table.ts";

/** The token TTL that etcd uses for --auth-token-ttl=0. */
const DEFAULT_TOKEN_TTL_SECONDS = 300;

/** Converts the limit and token flags to server options. Rejects with RaftKvError for unusable JWT keys. */
export async function apiOptionsFromFlags(
  flags: EtcdFlags,
): Promise<Pick<ServerOptions, "requestLimits" | "maxLearners" | "tokens" | "bcryptCost" | "servesJson">> {
  const maxBytes = Math.min(flags["max-request-bytes"], MAX_CONFIGURABLE_REQUEST_BYTES);
  if (maxBytes < flags["max-request-bytes"]) {
    createLogger("server").warn(
      "--max-request-bytes is above what members can replicate: larger requests are refused",
      { maxBytes },
    );
  }
  if (flags["max-txn-ops"] === 0)
    createLogger("server").warn(
      "--max-txn-ops is 0: as in etcd, every transaction with an operation is refused",
    );
  return {
    requestLimits: { maxOperations: flags["max-txn-ops"], maxBytes },
    maxLearners: flags["max-learners"] ?? Infinity,
    tokens: await tokenOptionsFromFlags(flags),
    bcryptCost: bcryptCostOf(flags),
    servesJson: flags["enable-grpc-gateway"],
  };
}

/** Returns --bcrypt-cost or, as in etcd, the default if it is out of range. */
function bcryptCostOf({ "bcrypt-cost": given }: EtcdFlags): number {
  if (given >= 4 && given <= 31) return given;
  createLogger("server").warn("--bcrypt-cost is not from 4 to 31: the default is used", { given });
  return DEFAULT_BCRYPT_COST;
}

async function tokenOptionsFromFlags({
  "auth-token": kind,
  "auth-token-ttl": seconds,
}: EtcdFlags): Promise<ServerOptions["tokens"]> {
  if (kind.kind === "jwt") return { lifetimeMs: kind.lifetimeMs, jwt: await loadJwtKeys(kind) };
  // Cap the lifetime at ten years, so that the expiry time stays a safe integer.
  const lifetimeMs = 1000 * Math.min(seconds || DEFAULT_TOKEN_TTL_SECONDS, 315_360_000);
  return seconds === null ? {} : { lifetimeMs };
}
