import { commands, type BugSwitch } from './rewrite.js'

/**
 * Bugs that the search has found, and that aren't fixed yet. Each has a switch that either removes its trigger from all
 * plans or disables the rule that it violates, so that the search can look for other bugs. Each also has a plan in
 * `test/simulation/search/kept` that reproduces it. When you fix one, move its switch to `fixed-bugs.ts`.
 */
export const knownIssues: Readonly<Record<string, BugSwitch>> = {
  /**
   * Under overload, heartbeats are queued behind broadcasts if UDP is disabled. With UDP, some heartbeats are dropped,
   * which the `local` preset doesn't always tolerate. The switch removes overload commands, which are the only ones
   * that have a `pace` without a `stride`.
   */
  'overload-delays-heartbeats': commands((command, { world }) =>
    (!world.udp || world.pace === 'local') && 'pace' in command && command.pace.stride === undefined
      ? undefined
      : command,
  ),
  /**
   * If a peer joins and only later discovers a sender that started before it, it can't tell which of that sender's lost
   * events were published before it started.
   */
  'older-sender-is-not-counted': 'olderSender',
}
