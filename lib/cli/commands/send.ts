import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Command, Option } from 'commander'
import {
  parseAppName,
  parseJSONOrString,
  type PeerAddress,
  integerInRange,
  collectRepeatedOption,
} from '../common/arguments.js'
import { type PeerClient, PeerHTTPError, type PeerRequest } from '../common/client.js'
import { type PeerCommandOptions, peerCommand, createClient, formatExamples } from '../common/peer-command.js'
import { printJSON, printValue, warn } from '../common/output.js'
import { createInterruptSignal, delayAbort } from '../common/shutdown.js'
import { waitForTerminalDrain } from '../common/stdio.js'

interface SendOptions extends PeerCommandOptions {
  readonly job?: boolean
  readonly stream?: boolean
  readonly timeout?: number
  readonly target?: string
  readonly tag?: readonly string[]
  readonly key?: string
  readonly idempotent?: boolean
  readonly durable?: boolean
  readonly wait?: boolean
  readonly waitTimeout?: number
  readonly delay?: number
  readonly attempts?: number
  readonly group?: string
}

const jobOptionHint = '; add --job to send to a job that peers serve'

/** Adds the `send` command, which sends a task to a worker app or any other service. */
export function send(program: Command): void {
  peerCommand(program, 'send')
    .description('send a task to a worker app and print the result')
    .argument('<app>', 'app path (apps/<folder>/<worker>), or a service or job name with --job')
    .argument('[json]', 'task input, parsed as JSON if valid and otherwise sent as text; use - to read from stdin')
    .option('--job', 'treat <app> as a service or job name registered with serve()')
    .option('--stream', 'print each result as a line of JSON as soon as it arrives')
    .option(
      '--timeout <seconds>',
      'task timeout; does not apply with --durable (default: 30)',
      integerInRange(1, 86_400),
    )
    .option('--target <peer>', 'run the task on this peer')
    .option('--tag <tag>', 'only use peers with this tag (repeatable)', collectRepeatedOption)
    .addOption(new Option('--key <key>', 'idempotency key, used to detect duplicate tasks'))
    .option(
      '--idempotent',
      'mark the task as safe to run twice, so it is retried on another peer if its worker is lost',
    )
    .addOption(new Option('--durable', "add the task to the peer's job queue and print its token").conflicts('stream'))
    .option('--wait', "with --durable, print the job's token to stderr, then wait for the result and print it")
    .option(
      '--wait-timeout <seconds>',
      'with --wait, how long to wait for the result (default: no limit)',
      integerInRange(1, 86_400),
    )
    .addOption(
      new Option('--delay <seconds>', 'delay before the task starts; implies --durable')
        .argParser(integerInRange(0, 31_536_000))
        .implies({ durable: true }),
    )
    .addOption(
      new Option('--attempts <number>', 'maximum number of attempts; implies --durable (default: 5)')
        .argParser(integerInRange(1, 1_000))
        .implies({ durable: true }),
    )
    .addOption(
      new Option('--group <group>', "the job's group, such as a tenant; implies --durable").implies({ durable: true }),
    )
    .option('--json', 'output as JSON, even if the result is a string')
    .addHelpText(
      'after',
      formatExamples(
        "send :1111 apps/wordcount/counter 'to be or not to be'",
        'send :1111 apps/wordcount/counter - < book.txt',
        'send :1111 resize \'{"width":100}\' --job --timeout 5',
        'send :1111 invoice \'{"for":"me"}\' --job --durable',
      ),
    )
    .action(async (address: PeerAddress, name: string, given: string | undefined, options: SendOptions) => {
      const client = createClient(address, { timeout: defaultTimeoutSeconds, ...options })
      const path = options.job ? `/jobs/${encodeURIComponent(name)}` : `/apps/${parseAppName(name, jobOptionHint)}`
      const task = given === '-' ? await text(process.stdin) : given
      const request = {
        method: 'POST',
        json: task === undefined ? null : parseJSONOrString(task),
        headers: toTaskHeaders(options),
        signal: createInterruptSignal(),
      } as const
      if (options.durable) return sendDurable(client, path, request, options)
      if (!options.stream) {
        const result = await client.request(path, request)
        return options.json ? printJSON(result ?? null) : printValue(result ?? null)
      }
      for await (const line of client.stream(path, request)) {
        await waitForTerminalDrain(request.signal)
        if (line.type === 'chunk') printJSON(line['value'])
        else if (line.type === 'end') return handleStreamEnd(line)
      }
      throw new Error(`${client.name} closed the connection before the end of the stream`)
    })
}

/** The timeout that a peer applies to a task by default. */
const defaultTimeoutSeconds = 30

type TaskRequest = PeerRequest & { readonly signal: AbortSignal }

interface EnqueueResponse {
  readonly token: string
  readonly done?: false
}

/** Delay between requests for a job's outcome. */
const pollIntervalMs = 500

async function sendDurable(
  client: PeerClient,
  path: string,
  request: TaskRequest,
  options: SendOptions,
): Promise<void> {
  const { delay, attempts, group, wait, json } = options
  const headers = {
    ...request.headers,
    prefer: 'respond-async',
    'x-telepathine-durable': 'true',
    ...(delay !== undefined && { 'x-telepathine-delay-ms': String(delay * 1_000) }),
    ...(attempts !== undefined && { 'x-telepathine-attempts': String(attempts) }),
    ...(group !== undefined && { 'x-telepathine-group': group }),
  }
  const job = { ...request, headers }
  if (wait) return sendAndWait(client, path, job, options)
  const { token } = (await client.request(path, job)) as EnqueueResponse
  return json ? printJSON({ token }) : printValue(token)
}

async function sendAndWait(client: PeerClient, path: string, job: TaskRequest, options: SendOptions): Promise<void> {
  const { waitTimeout, json } = options
  const timeoutSignal = waitTimeout === undefined ? undefined : AbortSignal.timeout(waitTimeout * 1_000)
  const signal = timeoutSignal === undefined ? job.signal : AbortSignal.any([job.signal, timeoutSignal])
  let token: string | undefined
  try {
    // If the command is interrupted, still wait briefly for the response. The peer might already have stored the job,
    // and the response is the only way to get the job ID (token).
    token = ((await client.request(path, { ...job, signal: delayAbort(signal) })) as EnqueueResponse).token
    // Print the job ID (token) now, in case the command is killed. It goes to stderr because scripts expect only the
    // result on stdout.
    warn(`waiting for job ${token}`)
    for (;;) {
      const { status, value } = await client.requestWithStatus(`/jobs/${token}`, { signal })
      if (status !== 202) return json ? printJSON(value ?? null) : printValue(value ?? null)
      await sleep(pollIntervalMs, undefined, { signal })
    }
  } catch (cause) {
    if (!signal.aborted || cause instanceof PeerHTTPError) throw cause
    const why = timeoutSignal?.aborted ? `timed out after ${waitTimeout} s` : 'interrupted'
    const state =
      token === undefined
        ? `${client.name}; the job may have been stored`
        : `job ${token}; the job was not canceled, so you can look it up with telepathine queue --job`
    throw new Error(`${why} while waiting for ${state}`, { cause })
  }
}

function toTaskHeaders({ timeout, target, tag, key, idempotent }: SendOptions): Readonly<Record<string, string>> {
  return {
    ...(timeout !== undefined && { 'x-telepathine-timeout-ms': String(timeout * 1_000) }),
    ...(target !== undefined && { 'x-telepathine-target': target }),
    ...(tag !== undefined && { 'x-telepathine-tags': tag.join(',') }),
    ...(key !== undefined && { 'idempotency-key': key }),
    ...(idempotent && { 'x-telepathine-idempotent': 'true' }),
  }
}

function handleStreamEnd(line: Readonly<Record<string, unknown>>): void {
  if (line['ok'] === true) {
    if (line['value'] !== undefined) printJSON(line['value'])
    return
  }
  const error = line['error'] as { code?: string; message?: string } | undefined
  const message = `${error?.code ?? 'failed'}: ${error?.message ?? 'the worker gave no reason'}`
  throw Object.assign(new Error(message), { code: error?.code })
}
