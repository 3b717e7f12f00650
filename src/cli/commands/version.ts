import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../engine/kv/cluster-version.ts";
import { NEWEST_FILE_FORMAT } from "../../engine/storage/raised-format.ts";
import { defineCommand } from "../shared/command.ts";
import { successResult } from "../shared/result.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../shared/connection/connection-options.ts";

/** Set by release/compile.sh. The commit is "" for a build outside a git checkout. */
declare const BUILD_VERSION: string | undefined;
declare const BUILD_COMMIT: string | undefined;
declare const BUILD_COMPILER: string | undefined;

export const RAFTKV_VERSION = typeof BUILD_VERSION === "string" ? BUILD_VERSION : "dev";
const GIT_COMMIT = typeof BUILD_COMMIT === "string" && BUILD_COMMIT !== "" ? BUILD_COMMIT : null;
const COMPILER_MODE = typeof BUILD_COMPILER === "string" ? BUILD_COMPILER : "jit";

export const versionCommand = defineCommand({
  name: "version",
  summary: "Print the version",
  details:
    "The file format and the cluster version are the highest that this executable supports. " +
    'The compiler is "aot" (ahead of time) or "jit" (just in time).',
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  async run() {
    const commit = GIT_COMMIT === null ? "" : `commit ${GIT_COMMIT}, `;
    return successResult(
      `raftkv ${RAFTKV_VERSION} (${commit}file format ${NEWEST_FILE_FORMAT}, cluster version ${MAX_SUPPORTED_CLUSTER_VERSION}, compiler ${COMPILER_MODE}, Bun ${Bun.version})`,
      {
        version: RAFTKV_VERSION,
        commit: GIT_COMMIT,
        fileFormat: NEWEST_FILE_FORMAT,
        clusterVersion: MAX_SUPPORTED_CLUSTER_VERSION,
        compiler: COMPILER_MODE,
        bun: Bun.version,
      },
    );
  },
});
