import { homedir } from 'node:os'
import { join as path } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import type { Command } from 'commander'
import type { Mapper } from '../../nanite/index.js'
import { addJoinOptions, joinCluster, type JoinOptions } from '../nanite/join.js'
import { warn } from '../common/output.js'
import { waitForAbort, exit, exitSoonAfter, listenForSignals, delayAbort, stopPeer } from '../common/shutdown.js'
import { setOutputRole } from '../common/stdio.js'

interface Options extends JoinOptions {
  readonly history: string
  readonly interactive?: boolean
}

/**
 * `discoveryTimeoutMs` is the maximum time to wait for agents. Once an agent has been found, discovery ends earlier if
 * no additional agent appears for `discoveryIdleTimeoutMs`.
 */
const discoveryTimeoutMs = 5_000
const discoveryIdleTimeoutMs = 300
/** How long to wait for outstanding responses after the input ends. */
const responseTimeoutMs = 60_000

/** Adds the `mapper` command, which opens a shell for sending requests to Nanite agents. */
export function mapper(program: Command): void {
  const command = program.command('mapper').description('open a shell for sending requests to Nanite agents')
  addJoinOptions(command)
    .option('-i, --interactive', 'open a shell (default)')
    .option('--history <file>', 'shell history file', path(homedir(), '.telepathine_history'))
    .addHelpText(
      'after',
      `
Enter JavaScript, or paste Ruby examples from the original Nanite docs:
  Nanite.request('/mock/list', (res) => p(res))
  Nanite.request('/foo/bar', 'hi', :all) {|res| p res }
If you pipe requests in, the shell waits for the responses before it exits.`,
    )
    .action(runMapper)
}

async function runMapper(options: Options): Promise<void> {
  setOutputRole('report')
  const [nanite, { runShell, formatAgents }] = await Promise.all([
    import('../../nanite/index.js'),
    import('../nanite/shell.js'),
  ])
  const { requested, forced } = listenForSignals()
  exitSoonAfter(requested)
  const abandoned = AbortSignal.any([forced, delayAbort(requested)])
  const peer = await joinCluster(options, requested)
  const self = new nanite.Mapper(peer)
  const { stdin: input, stdout: output } = process
  const isTerminal = input.isTTY && output.isTTY
  peer.on('error', (error) => {
    if (error instanceof nanite.LostPushError && !isTerminal) process.exitCode = 1
  })
  const unserved = (route: string): void => {
    if (isTerminal) return
    warn(`no agent serves ${route}: start one, or pass { offline_failsafe: true } to wait for it`)
    process.exitCode = 1
  }
  try {
    await waitForAgents(self, requested)
    if (isTerminal) output.write(`${peer.name}, reachable agents:\n${formatAgents(self)}`)
    const shell = runShell(self, { input, output, isTerminal, history: options.history, unserved })
    await Promise.race([shell, waitForAbort(requested)])
    if (isTerminal) await Promise.race([self.stop(), waitForAbort(abandoned)])
  } finally {
    await stopPeer(peer, { grace: responseTimeoutMs }, abandoned)
  }
  await exit()
}

/**
 * Waits until no more agents are being discovered. Otherwise, requests piped to stdin would be sent before any agent is
 * known.
 */
async function waitForAgents(client: Mapper, interrupted: AbortSignal): Promise<void> {
  const until = Date.now() + discoveryTimeoutMs
  let before: number
  let count = 0
  do {
    before = count
    await delay(before === 0 ? discoveryIdleTimeoutMs / 10 : discoveryIdleTimeoutMs)
    count = client.agents().length
  } while (!interrupted.aborted && Date.now() < until && (count === 0 || count > before))
}
