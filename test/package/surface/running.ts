import { mkdtemp, rm } from 'node:fs/promises'
import { homedir, tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Argument, Command, Option } from 'commander'
import { AppHost } from '../../../lib/apps/index.js'
import { program } from '../../../lib/cli/program.js'
import { type RouteTable, getRouteTable } from '../../../lib/http/routes.js'
import { Telepathine } from '../../../lib/index.js'
import { getMetricFamilies } from '../../../lib/metrics/families.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { moduleText } from './declarations.js'

/**
 * Collects the untyped parts of the API from a running peer and the CLI: routes, metrics, commands and flags. They are
 * rendered as interfaces, so that the compiler can compare them like the rest of the API.
 */
export async function running(): Promise<string> {
  const data = await mkdtemp(join(tmpdir(), 'telepathine-surface-'))
  const peer = await new Telepathine(0, [], { http: { legacy: true, processMetrics: true } }).start().ready()
  const host = await new AppHost(peer, { data, legacy: true }).start()
  const get = (path: string): Promise<Response> => fetch(`http://${peer.name}${path}`)
  try {
    const exposition = await (await get('/metrics')).text()
    const parts = [
      ['HTTP', routes(getRouteTable(getPeerPort(peer)))],
      ['metrics', metrics(peer, exposition)],
      ['commands', commands()],
    ] as const
    return parts.map(([name, lines]) => moduleText(name, lines)).join('\n')
  } finally {
    await host.stop()
    await peer.stop()
    await rm(data, { recursive: true })
  }
}

function routes({ all }: RouteTable): string[] {
  const lines = all
    // The dashboard's assets are not part of the public API.
    .filter(({ path }) => !path.startsWith('/dashboard/'))
    .map(({ method, path, query = [], headers = [] }) => {
      const names = [...path.matchAll(/:(\w+)/g)].map(([, name]) => `${name}: string`)
      const more = [...query, ...headers].map(({ name }) => `${/^\w+$/.test(name) ? name : `'${name}'`}?: string`)
      const members = [...names, ...more].join('; ')
      return `  '${method} ${path.replaceAll(/:(\w+)\*?/g, '{$1}')}'?: ${members === '' ? '{}' : `{ ${members} }`}`
    })
  return ['export interface Routes {', ...lines.sort(), '}']
}

function metrics(peer: Telepathine, exposition: string): string[] {
  const labels = new Map(getMetricFamilies(getPeerPort(peer)).all.map((family) => [family.name, family.labels]))
  const lines = [...exposition.matchAll(/^# TYPE (\w+) (\w+)$/gm)].map(([, name = '', type = '']) => {
    const members = [`type: '${type}'`, ...(labels.get(name) ?? []).map((label) => `${label}: string`)]
    return `  ${name}: { ${members.join('; ')} }`
  })
  return ['export interface Metrics {', ...lines.sort(), '}']
}

function commands(): string[] {
  return [program, ...program.commands].flatMap((command) => {
    const { options, registeredArguments } = command
    const lines = [...registeredArguments.map(argumentLine), ...options.map(optionLine)]
    return [`export interface ${nameOf(command)} {`, ...lines.map((line) => `  ${line}`), '}']
  })
}

function nameOf(command: Command): string {
  return command.name().replaceAll('-', '_')
}

function argumentLine(argument: Argument, at: number): string {
  const { required, variadic, argChoices, defaultValue } = argument
  return member(String(at + 1), required, typeOf(argChoices, variadic), defaultValue)
}

function optionLine(option: Option): string {
  const { long, short, mandatory, argChoices, variadic, defaultValue } = option
  const isFlag = option.isBoolean() || option.negate
  const type = isFlag ? 'true' : typeOf(argChoices, variadic) + (option.optional ? ' | true' : '')
  return member(`'${long ?? short}'`, mandatory, type, isFlag ? undefined : defaultValue)
}

function typeOf(choices: readonly string[] | undefined, isVariadic: boolean): string {
  const type = choices?.map((choice) => `'${choice}'`).join(' | ') ?? 'string'
  return isVariadic ? `readonly ${choices ? `(${type})` : type}[]` : type
}

function member(name: string, isRequired: boolean, type: string, byDefault: unknown): string {
  const value = JSON.stringify(byDefault)?.replace(homedir(), '~')
  const comment = value === undefined ? '' : ` // default ${value}`
  return `${name}${isRequired ? '' : '?'}: ${type}${comment}`
}
