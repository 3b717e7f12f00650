/** Gives each kind of failure of a client command its own exit code, so that a script can tell it from "no". */
import { RaftKvError, type ErrorCode } from "../../../base/errors.ts";
import { classifyError, isCausedByCertificateRefusal } from "../../../client/core/classify.ts";
import type { CliCommand } from "../command.ts";
import { DeclinedError, EXIT_CODE, failureResult, UsageError, type FinishedCommand } from "../result.ts";

const EXIT_CODE_BY_ERROR_CODE: Readonly<Record<ErrorCode, number>> = {
  unavailable: EXIT_CODE.outage,
  notLeader: EXIT_CODE.outage,
  noCluster: EXIT_CODE.outage,
  overloaded: EXIT_CODE.outage,
  diskFull: EXIT_CODE.outage,
  unknownOutcome: EXIT_CODE.unknownOutcome,
  permissionDenied: EXIT_CODE.denied,
  invalidArgument: EXIT_CODE.failure,
  failedPrecondition: EXIT_CODE.failure,
  corruption: EXIT_CODE.failure,
  io: EXIT_CODE.failure,
  internal: EXIT_CODE.failure,
};

/** Returns the exit code of a client command that has failed with `error`. */
export function exitCodeOf(error: unknown): number {
  if (error instanceof UsageError) return EXIT_CODE.usage;
  if (error instanceof DeclinedError) return EXIT_CODE.no;
  if (!(error instanceof RaftKvError)) return EXIT_CODE.failure;
  // A wrong password has the code "invalidArgument", and a refused certificate has "unavailable".
  if (classifyError(error)?.code === "unauthenticated" || isCausedByCertificateRefusal(error))
    return EXIT_CODE.denied;
  return EXIT_CODE_BY_ERROR_CODE[error.code];
}

/** Returns the error to report after some writes have succeeded. It is never an outage, which means that nothing was done. */
export function errorAfterPartialWork(error: RaftKvError): RaftKvError {
  if (exitCodeOf(error) !== EXIT_CODE.outage) return error;
  return new RaftKvError("unknownOutcome", error.message, { cause: error });
}

/** Returns a command that resolves to the exit code of its failure, instead of rejecting. */
export function withFailureExitCodes(command: CliCommand): CliCommand {
  return {
    ...command,
    async run(args) {
      const result = await command.run(args).catch(clientFailureResult);
      return result.kind === "job"
        ? { ...result, run: (signal) => result.run(signal).catch(clientFailureResult) }
        : result;
    },
  };
}

function clientFailureResult(error: unknown): FinishedCommand {
  return { ...failureResult(error), exitCode: exitCodeOf(error) };
}
