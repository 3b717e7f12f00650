import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { memberName } from "../../health/naming.ts";
import { plainErrorText } from "./error-text.ts";

/** The ids of the members that the list of problems names as unreachable. It also says that their data is missing. */
export const UnreachableMembersContext = createContext<readonly number[]>([]);

interface QueriedMember {
  readonly id: number;
  readonly name: string;
  /** The reason why the member gave no reply, or "" if it replied. */
  readonly error: string;
  readonly warnings?: readonly string[];
}

/** Shows a warning for each member whose data is missing or incomplete in a cluster-wide report, unless it is known to be unreachable. */
export function MissingMemberDataWarnings({
  what,
  members,
}: {
  readonly what: string;
  readonly members: readonly QueriedMember[];
}) {
  const unreachableIds = useContext(UnreachableMembersContext);
  const lines = members.flatMap(({ id, error, warnings = [] }) => {
    const server = memberName(members, id);
    const missing =
      error === "" || unreachableIds.includes(id)
        ? []
        : [`The ${what} of ${server} are missing: ${plainErrorText(error)}`];
    return [...missing, ...warnings.filter(Boolean).map((warning) => `${server}: ${warning}`)];
  });
  return lines.length === 0 ? null : (
    <div class="notice warning small">
      {lines.map((line) => (
        <p key={line}>{line}</p>
      ))}
    </div>
  );
}
