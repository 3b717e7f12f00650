import type { Sample } from "../../base/observability/metrics.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";

/** The metadata in which etcd's Go client names its version, such as "3.6". */
const CLIENT_VERSION_HEADER = "client-api-version";

/** Clients choose the label, and each value is a time series. Further versions, and odd ones, are counted as "other". */
const MAX_VERSIONS = 64;
const VERSION_PATTERN = /^[ -~]{1,64}$/;

/** Counts calls by the version that their clients report. */
export class ClientVersionCounts {
  readonly #unknown = { unary: 0, stream: 0 };
  readonly #countsByVersion = new Map([["unknown", this.#unknown]]);

  count(call: Pick<ServerCall, "header">, isUnary: boolean): void {
    const version = call.header(CLIENT_VERSION_HEADER);
    const counts =
      version === null ? this.#unknown : (this.#countsByVersion.get(version) ?? this.#addVersion(version));
    if (isUnary) counts.unary += 1;
    else counts.stream += 1;
  }

  samples(): readonly Sample<number>[] {
    return [...this.#countsByVersion].flatMap(([version, counts]) =>
      Object.entries(counts).map(([type, count]) => [{ client_api_version: version, type }, count] as const),
    );
  }

  #addVersion(version: string): { unary: number; stream: number } {
    const fits = this.#countsByVersion.size <= MAX_VERSIONS && VERSION_PATTERN.test(version);
    return this.#countsByVersion.getOrInsert(fits ? version : "other", { unary: 0, stream: 0 });
  }
}

/** Adds the client's version to the metadata with which a frontend forwards its call. */
export function withClientVersionOf(call: Pick<ServerCall, "header">, metadata: Metadata): Metadata {
  const version = call.header(CLIENT_VERSION_HEADER);
  return version === null ? metadata : [...metadata, [CLIENT_VERSION_HEADER, version]];
}
