import { raftKvErrorOrRethrow, RaftKvError } from "./errors.ts";

export interface MemberCallOutcome<Member, Answer> {
  readonly member: Member;
  /** The member's answer, or an error. The error's code shows whether the member refused the call or did not respond. */
  readonly answer: Answer | RaftKvError;
}

/**
 * Calls `ask` for all members concurrently, and resolves to the outcomes in the order of `members`. `ask` must enforce
 * its own timeout. Rejects only if there is a bug.
 */
export function askAll<Member, Answer>(
  members: Iterable<Member>,
  ask: (member: Member) => Promise<Answer>,
): Promise<readonly MemberCallOutcome<Member, Answer>[]> {
  return Promise.all(
    Array.from(members, async (member) => ({
      member,
      answer: await ask(member).catch(raftKvErrorOrRethrow),
    })),
  );
}

/** Returns the answers, without the members that have refused or not responded. */
export function successfulAnswers<Answer>(
  outcomes: readonly MemberCallOutcome<unknown, Answer>[],
): readonly Answer[] {
  return outcomes.flatMap(({ answer }) => (answer instanceof RaftKvError ? [] : [answer]));
}
