/** The umask with which the process was started. */
export const INHERITED_UMASK: number = process.umask();

/** Makes the files that this process and its children create from now on private to their owner. */
export function restrictUmask(): void {
  process.umask(0o077);
}
