import type { Command } from 'commander'
import { toLiteralPath } from '../../common/disk/paths.js'
import { addJoinOptions, joinCluster, type JoinOptions } from '../nanite/join.js'
import { integerInRange, collectRepeatedOption } from '../common/arguments.js'
import { waitForAbort, exit, listenForSignals, stopPeer } from '../common/shutdown.js'
import { print, printJSON } from '../common/output.js'
import { setOutputRole } from '../common/stdio.js'

interface Options extends JoinOptions {
  readonly tag?: readonly string[]
  readonly pingTime?: number
  readonly prefetch?: number
  readonly json?: boolean
}

/** How long running requests have to finish on shutdown. */
const graceMs = 30_000

/** Adds the `agent` command, which runs a Nanite agent that serves the actors in a directory. */
export function agent(program: Command): void {
  const command = program
    .command('agent')
    .description('run a Nanite agent that serves the actors in a directory')
    .argument('<dir>', 'directory containing actors/*.js and an optional init.js')
  addJoinOptions(command)
    .option('--tag <tag>', 'tag that mappers can use to select this agent (repeatable)', collectRepeatedOption)
    .option('--ping-time <seconds>', 'interval between status updates', integerInRange(1, 86_400))
    .option('--prefetch <number>', 'maximum number of concurrent requests', integerInRange(1, 1_000_000))
    .option('--json', 'output newline-delimited JSON')
    .addHelpText(
      'after',
      '\nActor files and init.js can use the `Nanite` global:\n  class Mock extends Nanite.Actor { … }',
    )
    .action(runAgent)
}

async function runAgent(dir: string, options: Options): Promise<void> {
  setOutputRole('log')
  const { requested, forced } = listenForSignals()
  const [{ Agent }, { loadActors }, { deferred }] = await Promise.all([
    import('../../nanite/index.js'),
    import('../nanite/load-actors.js'),
    import('../../common/async/wait.js'),
  ])
  const started = deferred()
  const peer = await joinCluster(options, requested, started.promise)
  try {
    const { tag: tags, pingTime, prefetch } = options
    const self = new Agent(peer, {
      fileRoot: toLiteralPath(dir, 'files'),
      ...(tags !== undefined && { tags }),
      ...(pingTime !== undefined && { pingTime }),
      ...(prefetch !== undefined && { prefetch }),
    })
    await Promise.race([loadActors(dir, self), waitForAbort(requested)])
    started.resolve()
    const { name } = peer
    if (options.json) printJSON({ type: 'up', name, services: self.services, pid: process.pid })
    else print(`${name} serves ${self.services.join(' ')}\n  call it:  telepathine mapper --seed ${name}`)
    await waitForAbort(requested)
  } finally {
    await stopPeer(peer, { grace: graceMs }, forced)
  }
  await exit()
}
