/** Lists the processes of this machine. Linux has them in /proc, and macOS only through `ps`. */
import { readdirSync, readFileSync } from "node:fs";

export interface RunningProcess {
  readonly pid: number;
  readonly parentPid: number;
  readonly groupId: number;
  /** Tells this process from a later one with the same pid. */
  readonly startTime: string;
  /** Returns whether the process was started with this environment variable. False for other users' processes. */
  hasVariable(name: string): boolean;
}

/** Returns all processes that have not exited. */
export function listProcesses(): readonly RunningProcess[] {
  return process.platform === "linux" ? listFromProc() : listFromPs();
}

function listFromProc(): readonly RunningProcess[] {
  const pids = readdirSync("/proc").filter((name) => /^\d+$/.test(name));
  return pids.flatMap((pid) => {
    const stat = readProcFile(pid, "stat");
    // The fields begin after the program's name, which may itself contain spaces and parentheses.
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    const [state, parentPid, groupId] = fields;
    if (stat === "" || state === "Z") return [];
    return {
      pid: Number(pid),
      parentPid: Number(parentPid),
      groupId: Number(groupId),
      startTime: fields[19] ?? "",
      hasVariable: (name: string): boolean => readProcFile(pid, "environ").includes(`${name}=`),
    };
  });
}

/** Returns "" if the process has exited, or belongs to another user. */
function readProcFile(pid: string, name: string): string {
  try {
    return readFileSync(`/proc/${pid}/${name}`, "latin1");
  } catch {
    return "";
  }
}

function listFromPs(): readonly RunningProcess[] {
  const { stdout } = Bun.spawnSync(["/bin/ps", "-AEww", "-o", "pid=,ppid=,pgid=,state=,lstart=,command="], {
    env: { LC_ALL: "C" },
  });
  const rows = stdout.toString().matchAll(/^ *(\d+) +(\d+) +(\d+) +[^Z ]\S* +(.{24})(.*)$/gm);
  return Array.from(rows, ([, pid, parentPid, groupId, startTime = "", commandAndVariables = ""]) => ({
    pid: Number(pid),
    parentPid: Number(parentPid),
    groupId: Number(groupId),
    startTime,
    hasVariable: (name: string): boolean => commandAndVariables.includes(`${name}=`),
  }));
}
