/**
 * Runs in a benchmark's child process. The parent (see `child.ts`) calls commands by name over the IPC channel of
 * `fork`.
 */

/** The commands that a child supports. The parent gets their exact types from `typeof commands`. */
export type Commands = Record<string, (...args: never[]) => unknown>

/** A request from the parent to run a command. */
export interface CommandRequest {
  id: number
  command: string
  args: unknown[]
}
export interface CommandResponse {
  id: number
  result?: unknown
  error?: string
}

/** Runs commands until the parent closes the channel or dies, and then exits this process. */
export function serve(commands: Commands): void {
  process.on('message', (message: CommandRequest) => void handleRequest(commands, message))
  process.on('disconnect', () => process.exit())
  process.send?.('ready')
}

async function handleRequest(commands: Commands, { id, command, args }: CommandRequest): Promise<void> {
  const reply: CommandResponse = { id }
  try {
    const run = commands[command] as ((...args: unknown[]) => unknown) | undefined
    if (run === undefined) throw new Error(`no command ${command}`)
    reply.result = await run(...args)
  } catch (error) {
    reply.error = error instanceof Error ? (error.stack ?? error.message) : String(error)
  }
  process.send?.(reply)
}
