import type { Command, OptionValues } from 'commander'
import { warn } from './output.js'

/** Describes when a command ignores certain `options`. */
type IgnoreRule = { readonly options: readonly string[] } &
  /** Ignored if any of the options in `with` is given. */
  (
    | { readonly with: readonly string[] }
    /** Ignored unless the option in `without` is given. */
    | { readonly without: string }
    /** Ignored if `applies` returns true. `when` describes that condition in the warning. */
    | { readonly when: string; readonly applies: (values: OptionValues, args: readonly string[]) => boolean }
  )

const jobActionOptions = ['--job', '--retry', '--discard', '--outcome']
const queueControlOptions = ['--pause', '--resume', '--per-second']

/**
 * The conditions under which each command ignores an option. If several rules match an option, the warning uses the
 * first. Two kinds of combination are not listed: those that are errors, and those that are redundant but still
 * honored, such as `send --stream --json`.
 */
const ignoreRulesByCommand: Readonly<Record<string, readonly IgnoreRule[]>> = {
  // The library warns about `--private` without `--token` itself, because the warning depends on the peer's bind
  // address.
  peer: [
    { options: ['--deploy-key', '--app-env'], with: ['--no-apps'] },
    { options: ['--queue-name'], without: '--queue' },
    {
      options: ['--queue-name'],
      when: 'with a file: or memory: queue',
      applies: ({ queue }) => /^(file|memory):/.test(String(queue)),
    },
  ],
  start: [
    { options: ['--cluster', '--no-trial'], without: '--sign' },
    { options: ['--no-trial'], with: ['--rollback'] },
  ],
  send: [
    // `--delay` and `--attempts` imply `--durable`.
    { options: ['--timeout', '--target', '--tag', '--idempotent'], with: ['--delay', '--attempts', '--durable'] },
    { options: ['--wait', '--wait-timeout'], without: '--durable' },
    { options: ['--wait-timeout'], without: '--wait' },
  ],
  queue: [
    ...exclusiveActionRules(jobActionOptions),
    { options: [...queueControlOptions, '--state', '--order', '--from'], with: jobActionOptions },
    { options: ['--state', '--order', '--from'], with: queueControlOptions },
    { options: ['--overview'], with: jobActionOptions },
    { options: ['--overview'], when: 'with a job name', applies: (_, [, name]) => name !== undefined },
    { options: ['--overview'], without: '--json' },
    { options: ['--order'], when: 'without a job name', applies: (_, [, name]) => name === undefined },
    { options: ['--order'], when: 'when listing finished jobs', applies: ({ state }) => state === 'finished' },
    { options: ['--json'], with: ['--retry', '--discard', ...queueControlOptions] },
  ],
  schedules: [
    ...exclusiveActionRules(['--run', '--pause', '--resume', '--remove']),
    { options: ['--json'], with: ['--run', '--pause', '--resume', '--remove'] },
  ],
  entities: [{ options: ['--json'], with: ['--delete'] }],
  keygen: [{ options: ['--json'], with: ['--out'] }],
  simulate: [
    {
      options: ['--latency'],
      when: 'in this scenario, which generates its own latencies',
      applies: (_, [scenario = '']) => ['chaos', 'signed', 'maps'].includes(scenario),
    },
  ],
}

/** Suggestions to append to the warning about an ignored option, keyed by command and option. */
const ignoredOptionHints: Readonly<Record<string, string>> = {
  'send --timeout': '; to limit the wait for a result, use --wait with --wait-timeout',
}

/**
 * Builds the rules for mutually exclusive action options. If several are given, the command only performs the one that
 * comes first in `actions`.
 */
function exclusiveActionRules(actions: readonly string[]): IgnoreRule[] {
  return actions.map((action, i) => ({ options: actions.slice(i + 1), with: [action] }))
}

/**
 * Warns about options that have no effect in the given combination. Option values are never shown, because they can be
 * secret. Call this after the environment and the config file have been applied.
 */
export function warnAboutIgnoredOptions(command: Command): void {
  const { config } = command.opts<{ config?: string }>()
  const ignored = new Set<string>()
  for (const rule of ignoreRulesByCommand[command.name()] ?? []) {
    // Find the given option that causes `rule.options` to be ignored. An option that is itself ignored can't be the
    // cause.
    const cause =
      'with' in rule ? rule.with.find((flag) => getOptionSource(command, flag) && !ignored.has(flag)) : undefined
    const when = cause === undefined ? describeCondition(command, rule) : `with ${cause}`
    if (when === undefined) continue
    for (const flag of rule.options) {
      const source = getOptionSource(command, flag)
      if (source === undefined || ignored.has(flag)) continue
      ignored.add(flag)
      // Only warn about an option from the command line, or from the config file if nothing outside that file overrides
      // it. Environment variables and config files can be shared by many peers, some of which do use the option.
      const isInFile = source === config && (cause === undefined || getOptionSource(command, cause) === config)
      if (source !== 'cli' && !isInFile) continue
      const remedy = ignoredOptionHints[`${command.name()} ${flag}`] ?? ''
      warn(`${isInFile ? `${config}: ` : ''}option ${flag} has no effect ${when}${remedy}`)
    }
  }
}

function describeCondition(command: Command, rule: IgnoreRule): string | undefined {
  if ('without' in rule) return getOptionSource(command, rule.without) ? undefined : `without ${rule.without}`
  return 'applies' in rule && rule.applies(command.opts(), command.args) ? rule.when : undefined
}

/**
 * Returns where an option was set: `cli`, `implied`, or the name of a variable or file. Returns undefined if it wasn't
 * set.
 */
function getOptionSource(command: Command, flag: string): string | undefined {
  const option = command.options.find(({ long }) => long === flag)
  if (option === undefined) return undefined
  const name = option.attributeName()
  const source = command.getOptionValueSource(name)
  const isGiven = source !== 'default' && option.negate === (command.getOptionValue(name) === false)
  return isGiven ? source : undefined
}
