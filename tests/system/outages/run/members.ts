export const MEMBERS: readonly number[] = [0, 1, 2];
/** Can run the only member of another cluster. */
export const SPARE_MACHINE = 3;
export const VOLUME_MEGABYTES = 8192;

export function othersThan(ids: readonly number[]): readonly number[] {
  return MEMBERS.filter((n) => !ids.includes(n));
}
