import { homedir } from 'node:os'
import { join } from 'node:path'
import type { Command } from 'commander'
import { History } from '../ncclient/history.js'
import { readServerConfig } from '../settings/server-config.js'

/** Adds the `ncclient` command, which opens a control shell for the local netcluster channel server. */
export function ncclient(program: Command): void {
  program
    .command('ncclient')
    .description('open a control shell for the local channel server')
    .argument('[config]', 'server config file, used to find the socket directory')
    .option('--history <file>', 'shell history file', join(homedir(), '.netcluster_history'))
    .addHelpText('after', '\nYou can also pipe commands in:\n  echo "showconfig()" | telepathine ncclient')
    .action(runControlShell)
}

async function runControlShell(path: string | undefined, options: { history: string }): Promise<void> {
  const [{ NCAgent }, { ControlRequests }, { Shell }] = await Promise.all([
    import('../../netcluster/index.js'),
    import('../ncclient/requests.js'),
    import('../ncclient/shell.js'),
  ])
  const { socketdir } = path === undefined ? {} : await readServerConfig(path)
  const agent = new NCAgent(socketdir === undefined ? {} : { socketdir })
  await agent.connect('control')
  try {
    const history = process.stdin.isTTY ? await History.open(options.history) : undefined
    const failed = await new Shell(
      new ControlRequests(agent),
      process.stdin,
      process.stdout,
      process.stderr,
      history,
    ).run()
    if (failed && !process.stdin.isTTY) process.exitCode = 1
  } finally {
    await agent.disconnect()
  }
}
