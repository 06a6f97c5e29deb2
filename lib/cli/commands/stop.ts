import type { Command } from 'commander'
import { redactedError } from '../../common/arguments.js'
import { parseAppName, type PeerAddress, integerInRange } from '../common/arguments.js'
import type { PeerClient } from '../common/client.js'
import { type PeerCommandOptions, peerCommand, formatExamples } from '../common/peer-command.js'
import { printJSON, Progress } from '../common/output.js'
import { waitForRollout, createRolloutClient, printRolloutSummary } from '../common/rollout.js'
import { createInterruptSignal } from '../common/shutdown.js'

/** Adds the `stop` command, which stops a worker app on every peer. */
export function stop(program: Command): void {
  peerCommand(program, 'stop')
    .description('stop a worker app on every peer')
    .argument('<app>', 'app path (apps/<folder>/<worker>)')
    .option('--timeout <seconds>', 'how long to wait for all peers', integerInRange(1, 86_400), 60)
    .option('--json', 'output as JSON')
    .addHelpText('after', formatExamples('stop :1111 apps/wordcount/counter'))
    .action(
      async (
        address: PeerAddress,
        path: string,
        options: PeerCommandOptions & { timeout: number },
        command: Command,
      ) => {
        const app = parseAppName(path)
        const client = createRolloutClient(address, command)
        await checkAppIsKnown(client, app)
        const { order } = (await client.request(`/apps/${app}`, { method: 'DELETE' })) as { order: string }
        const timeoutMs = options.timeout * 1_000
        const rollout = await waitForRollout(
          client,
          app,
          order,
          'stopped',
          timeoutMs,
          new Progress(),
          createInterruptSignal(),
        )
        if (options.json) printJSON(rollout)
        else printRolloutSummary(rollout, 'stopped')
        if (!rollout.complete) throw new Error(`${app} has not stopped on all peers`)
      },
    )
}

/** Rejects an app that was never started, because a mistyped name would leave the intended app running. */
async function checkAppIsKnown(client: PeerClient, app: string): Promise<void> {
  const listApps = async (): Promise<string[]> =>
    ((await client.request('/apps')) as { apps: readonly { name: string }[] }).apps.map(({ name }) => name)
  if ((await listApps()).includes(app)) return
  // A peer that is still joining doesn't know the apps yet. This route responds once it has joined.
  await client.request(`/apps/${app.slice(0, app.indexOf('/'))}`)
  const names = await listApps()
  if (names.includes(app)) return
  throw redactedError('ERR_KEY', `${app} is unknown to ${client.name}, which has ${names.join(', ') || 'no apps'}`)
}
