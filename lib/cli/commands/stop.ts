import type { Command } from 'commander'
import { appName, type PeerAddress, integer } from '../common/arguments.js'
import { type AskOptions, peerCommand, examples } from '../common/ask.js'
import { printJSON, Progress, warn } from '../common/output.js'
import { follow, rolloutClient, summarize } from '../common/rollout.js'
import { interruption } from '../common/shutdown.js'

/** Adds the command `stop`: stops a worker app on every peer. */
export function stop(program: Command): void {
  peerCommand(program, 'stop')
    .description('stop a worker app on every peer')
    .argument('<app>', 'app path (apps/<folder>/<worker>)')
    .option('--timeout <seconds>', 'how long to wait for all peers', integer(1, 86_400), 60)
    .option('--json', 'output as JSON')
    .addHelpText('after', examples('stop :1111 apps/wordcount/counter'))
    .action(async (address: PeerAddress, path: string, options: AskOptions & { timeout: number }, command: Command) => {
      const app = appName(path)
      const client = rolloutClient(address, command)
      const { apps } = (await client.ask('/apps')) as { apps: readonly { name: string }[] }
      const names = apps.map(({ name }) => name)
      if (!names.includes(app)) warn(`${app} is unknown to ${client.name}, which has ${names.join(', ') || 'no apps'}`)
      const { order } = (await client.ask(`/apps/${app}`, { method: 'DELETE' })) as { order: string }
      const timeoutMs = options.timeout * 1_000
      const rollout = await follow(client, app, order, 'stopped', timeoutMs, new Progress(), interruption())
      if (options.json) printJSON(rollout)
      else summarize(rollout, 'stopped')
      if (!rollout.complete) throw new Error(`${app} has not stopped on all peers`)
    })
}
