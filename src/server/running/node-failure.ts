import { isCorruptionError } from "../../base/errors.ts";
import { NeedsRestartError } from "../../base/process/needs-restart.ts";
import type { Node } from "../../engine/node/node.ts";
import {
  CorruptStateError,
  markCorrupt,
  DivergedHistoryError,
} from "../../engine/storage/recovery/corrupt-mark.ts";
import { VanishedFileError } from "../../engine/storage/fs/file-system.ts";
import {
  findDamage,
  markDamaged,
  markAsEarlierIncarnation,
  EarlierIncarnationError,
} from "../../engine/storage/rebuild/damage.ts";
import { NeedsRebuildError } from "../../engine/storage/rebuild/needs-rebuild.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import type { MemberFiles } from "../files.ts";
import type { MemberRpcServers } from "../ports.ts";
import type { MemberComponents } from "../options.ts";
import { ReplacedDirectoryError } from "../../engine/storage/fs/pinned-file-system.ts";

/**
 * Handles a fatal node error, and then calls `end`. Depending on the error, it first marks the member's files as:
 * - corrupt: their data differs from the majority's, so the member must not serve;
 * - retired: they belong to an earlier incarnation, so the member restarts and rejoins;
 * - damaged: a file is broken or missing, so the member restarts and rebuilds it. A cluster's only member exits instead.
 */
export function handleNodeFailure(
  failure: unknown,
  { options, log, system }: MemberComponents,
  { fs, storage }: MemberFiles,
  node: Node,
  ports: MemberRpcServers,
  end: (failure: unknown) => void,
): void {
  if (failure instanceof CorruptStateError || failure instanceof DivergedHistoryError) {
    void ports.close();
    void markCorrupt(fs, serverPaths(options.stateDirectory, options.id), failure)
      .catch((error: unknown) =>
        log.error("the files were not marked as corrupt: do not start this server again", { error }),
      )
      .then(() => end(failure));
  } else if (failure instanceof EarlierIncarnationError) {
    void ports.close();
    const restart = new NeedsRestartError(
      "the files of this member are retired: starting again to rejoin",
      failure.message,
      { cause: failure },
    );
    markAsEarlierIncarnation(fs, serverPaths(options.stateDirectory, options.id)).then(
      () => end(restart),
      () => end(failure),
    );
  } else if (isCorruptionError(failure) || failure instanceof VanishedFileError) {
    const prepareRebuild = async (): Promise<unknown> => {
      await ports.close();
      fs.throwIfDirectoryReplaced();
      const isAlone = node.status().configuration.every(({ id }) => id === options.id);
      const files = serverPaths(options.stateDirectory, options.id);
      if (failure instanceof VanishedFileError) {
        // An open file was deleted or replaced. If the files look intact, someone may have replaced them with an older
        // copy. A restart would serve from that copy, so exit instead.
        //
        // `findDamage` must run before `storage.close`, which recreates a deleted log file and so hides the deletion.
        const damage = await findDamage(fs, files, options.id).finally(() => storage.close(true));
        if (damage === null || isAlone) return failure;
      }
      if (isAlone) return failure;
      await markDamaged(fs, files);
      return new NeedsRebuildError(failure);
    };
    // Defer the shutdown, so that the call which found the damage gets its error first.
    system.clock.defer(
      () =>
        void prepareRebuild().then(end, (error: unknown) =>
          end(error instanceof ReplacedDirectoryError ? error : failure),
        ),
    );
  } else end(failure);
}
