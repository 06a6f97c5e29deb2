import { commands, limitRange, type BugSwitch } from './rewrite.js'

/**
 * Unfixed bugs and documented design limits that the search has found. Each has a workaround (a switch) that either
 * removes its trigger from all plans or disables the rule that it violates, so that the search can look for other bugs.
 * Each also has a plan in `test/search/kept` that reproduces it. When you fix one, delete its entry and keep the plan.
 */
export const knownIssues: Readonly<Record<string, BugSwitch>> = {
  /**
   * Overload delays heartbeats. If UDP is disabled, they are queued behind broadcasts. With UDP, some are dropped,
   * which the `local` preset doesn't always tolerate. The workaround removes the commands that overload the links
   * between settled members, which are the only ones that have a `pace` without a `stride`.
   */
  'overload-delays-heartbeats': commands((command, { world }) =>
    (!world.udp || world.pace === 'local') && 'pace' in command && command.pace.stride === undefined
      ? undefined
      : command,
  ),
  /**
   * Peers that disagree on `forgetAfterMS` keep sending each other the logs of departed peers, which can saturate a
   * low-bandwidth link. If a plan has both visitors and such a link, the workaround gives all peers the longest value.
   */
  'forgotten-logs-fill-a-link': (plan) => {
    if (!['visit', 'catchUp'].every((op) => plan.steps.some((step) => step.op === op))) return plan
    const [, forgetAfterMS] = limitRange(plan, 'forgetAfterMS')
    const profiles = plan.world.profiles.map((profile) => ({ ...profile, forgetAfterMS }))
    return { ...plan, world: { ...plan.world, profiles } }
  },
  /**
   * A peer can fail to count the events that it missed from a sender that started before it, if it only discovers that
   * sender after joining. It can't tell which of the lost events were published before its own start.
   */
  'older-sender-is-not-counted': 'olderSender',
}
