import type { Command } from 'commander'
import { TelepathineError } from '../../common/errors.js'
import { isOptionsObject } from '../../common/options.js'
import { errorCodeOf } from '../../common/thrown.js'
import type { NCConfig, NCServer } from '../../netcluster/index.js'
import { insecureOption } from '../common/arguments.js'
import { addEnvironmentSource } from '../common/config.js'
import { warn } from '../common/output.js'
import { exit } from '../common/shutdown.js'
import { setOutputRole } from '../common/stdio.js'
import { explainError } from '../settings/diagnostics.js'
import { readServerConfig } from '../settings/server-config.js'

/** Adds the `ncserver` command, which runs this machine's netcluster channel server. */
export function ncserver(program: Command): void {
  const command = program
    .command('ncserver')
    .description('run a channel server for local processes')
    .argument(
      '[config]',
      'config file (JSON with comments); by default, the server has the channels control, A and B, and no networking',
    )
    .addOption(insecureOption())
    .addHelpText(
      'after',
      '\nTELEPATHINE_INSECURE=true is the same as --insecure. Set the network key in the\nconfig file.',
    )
    .addHelpText('after', '\nSend SIGHUP to reload the config file, and SIGINT or SIGTERM to stop the server.')
    .action(runServer)
  addEnvironmentSource(command)
}

async function runServer(path: string | undefined, overrides: Pick<NCConfig, 'insecure'>): Promise<void> {
  setOutputRole('log')
  const { NCServer: Server } = await import('../../netcluster/index.js')
  // Agents reload the server too, through the control channel.
  const server = new (class extends Server {
    override async reload(config: NCConfig): Promise<void> {
      await super.reload(applyOverrides(config, overrides))
    }
  })()
  server.on('error', ({ message }) => warn(message))
  if (path !== undefined) server.config = applyOverrides(await readServerConfig(path), overrides)
  const stopRequested = new Promise<void>((resolve) => {
    for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => resolve())
  })
  if (path !== undefined) process.on('SIGHUP', () => void reloadConfig(server, path))
  await server.start()
  process.stdout.write(`${formatStatus(server)}\n`)
  await stopRequested
  // An error during shutdown means that messages were lost, so the command must fail.
  server.on('error', () => (process.exitCode = 1))
  // Also fail on the `ERR_TIMEOUT` warning, which the server's peer emits if other servers haven't acknowledged its
  // last messages.
  process.on('warning', (warning) => errorCodeOf(warning) === 'ERR_TIMEOUT' && (process.exitCode = 1))
  await server.stop()
  await exit()
}

/** Applies the command's options. Rejects running without a key if the environment has one that the user may expect. */
function applyOverrides(given: NCConfig, overrides: Pick<NCConfig, 'insecure'>): NCConfig {
  const config = isOptionsObject(given) ? { ...given, ...overrides } : given
  const isOpen = config?.insecure === true && !config.network && config.connecttonet !== false
  if (!isOpen || !process.env['TELEPATHINE_NETWORK']) return config
  const remedy = 'set network in the config file, or unset the variable to run without a key'
  throw new TelepathineError('ERR_OPTION', `insecure is set, and ncserver doesn't read TELEPATHINE_NETWORK: ${remedy}`)
}

async function reloadConfig(server: NCServer, path: string): Promise<void> {
  try {
    await server.reload(await readServerConfig(path))
    process.stdout.write(`${formatStatus(server)}\n`)
  } catch (error) {
    warn(explainError(error))
  }
}

function formatStatus(server: NCServer): string {
  const channels = Object.keys(server.config.channels).join(', ')
  const network = server.address === undefined ? 'no network' : `network at ${server.address}`
  return `channels ${channels} in ${server.socketdir}; ${network}`
}
