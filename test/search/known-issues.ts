import { commands, type Switch } from './rewrite.js'

/**
 * Bugs that the search has found, and that aren't fixed yet. Each has a switch that removes its trigger from all plans
 * or excuses its rule, so that the search can look for other bugs. Each also has a plan in
 * `test/simulation/search/kept`. When you fix one, move its switch to `fixed-bugs.ts`.
 */
export const knownIssues: Readonly<Record<string, Switch>> = {
  /**
   * Without UDP, heartbeats are queued behind an overload's broadcasts. With UDP, some are dropped, which the `local`
   * preset doesn't always tolerate. Overloads are the only commands that have a `pace` without a `stride`.
   */
  'overload-delays-heartbeats': commands((command, { world }) =>
    (!world.udp || world.pace === 'local') && 'pace' in command && command.pace.stride === undefined
      ? undefined
      : command,
  ),
  /**
   * A peer that discovers an older sender only after joining can't tell which lost events were published before it
   * started.
   */
  'older-sender-is-not-counted': 'olderSender',
}
