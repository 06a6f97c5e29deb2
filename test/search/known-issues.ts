import { commands, type Switch } from './rewrite.js'

/**
 * Faults that the search has found and that are not mended yet. Each has a switch that takes its trigger out of all
 * plans or excuses its rule, so that the search can go on to others. Each has a plan in `test/search/kept`.
 * The mend of a fault moves its switch to `fixed-bugs.ts`.
 */
export const knownIssues: Readonly<Record<string, Switch>> = {
  /**
   * Without UDP, heartbeats wait behind the broadcasts of an overload. With it some are dropped, which the preset
   * `local` does not always outlast. Only an overload has a pace without a stride.
   */
  'overload-delays-heartbeats': commands((command, { world }) =>
    (!world.udp || world.pace === 'local') && 'pace' in command && command.pace.stride === undefined
      ? undefined
      : command,
  ),
  /** A peer that meets an older sender only after its join can't tell which of the lost events predate its start. */
  'older-sender-is-not-counted': 'olderSender',
}
