import { type ErrorCode, Telepathine } from 'telepathine'
import {
  type Call,
  Dispatcher,
  type ServeOptions,
  type StandardSchema,
  type Token,
  type ValueStream,
} from 'telepathine/work'
import { some, typeOf } from './expect.js'
import type { Shop } from './shop.js'

const work = new Dispatcher(new Telepathine<Shop>(0))
const plain = new Dispatcher(new Telepathine(0))

class ShopPeer extends Telepathine<Shop> {
  readonly city = 'Turin'
}

export function schemaOfThePeer(): Dispatcher {
  typeOf(work).is<Dispatcher<Shop>>()
  typeOf(plain).is<Dispatcher>()
  typeOf(new Dispatcher(new ShopPeer(0))).is<Dispatcher<Shop>>()
  typeOf(new Dispatcher<Shop>(new Telepathine(0))).is<Dispatcher<Shop>>()
  return work
}

export function serving(): void {
  work.serve('price', (item) => (typeOf(item).is<string>(), 1))
  work.serve('price', async (item: string, call: Call) => item.length + call.attempt, some<ServeOptions>())
  work.serve('uptime', () => 1)
  work.serve('isOpen', (day) => day === undefined)
  work.serve('log', async (line) => console.log(line))
  work.serve('tail', async function* (file) {
    yield file
  })
  work.serve('tail', async (file, call) => call.emit(file))
  work.serve('invoice', ({ customer }) => customer.toFixed(), { durable: true })
  // @ts-expect-error: unknown name
  work.serve('pirce', () => 1)
  // @ts-expect-error: unknown job
  work.serve('invioce', () => '', { durable: true })
  // @ts-expect-error: wrong input
  work.serve('price', (item: number) => item)
  // @ts-expect-error: wrong result
  work.serve('price', async (item) => item)
  // @ts-expect-error: wrong values
  work.serve('tail', async function* () {
    yield 1
  })
  // @ts-expect-error: wrong value
  work.serve('tail', async (_, call) => call.emit(1))
}

export async function calls(): Promise<void> {
  typeOf(await work.request('price', 'tea', { timeout: 1 })).is<number>()
  typeOf(await work.request('uptime')).is<number>()
  typeOf(await work.request('isOpen', undefined, { timeout: 1 })).is<boolean>()
  typeOf(await work.request('tail', 'log')).is<string | undefined>()
  for await (const line of work.stream('tail', 'log')) typeOf(line).is<string>()
  for await (const price of work.stream('price', 'tea')) typeOf(price).is<number>()
  typeOf((await work.gather('price', 'tea', { need: 1 }).result()).results).is<ReadonlyMap<string, number>>()
  await work.push('log', 'line')
  await work.waitFor('invoice')
  // @ts-expect-error: unknown name
  await work.request('pirce', 'tea')
  // @ts-expect-error: wrong input
  await work.request('price', 7)
  // @ts-expect-error: missing input
  await work.push('price')
  // @ts-expect-error: options in the place of the input
  await work.request('uptime', { timeout: 1 })
  // @ts-expect-error: the variable does not decide the type
  const date: Promise<Date> = work.request('price', 'tea')
  // @ts-expect-error: unknown name
  work.workers('pirce')
}

export async function jobs(): Promise<void> {
  const token = await work.enqueue('invoice', { customer: 7 })
  typeOf(token).is<Token<string>>()
  typeOf(await work.outcome(token)).is<string>()
  typeOf((await work.peek(token))?.value).is<string | undefined>()
  typeOf(await work.outcome(some<string>())).is<unknown>()
  typeOf(await work.outcome<Date>(some<string>())).is<Date>()
  await work.enqueue('sweep', undefined, { after: [token] })
  await work.cancel(token.trim())
  await work.schedule('sweep', '0 3 * * *')
  await work.schedule('invoice', 1_000, { customer: 7 }, { id: 'seven' })
  // @ts-expect-error: a service is no job
  await work.enqueue('price', 'tea')
  // @ts-expect-error: wrong input
  await work.schedule('invoice', 1_000, { customer: '7' })
  // @ts-expect-error: the token knows better
  await work.outcome<Date>(token)
  // @ts-expect-error: unknown job
  await work.pause('invioce')
}

export async function codes(): Promise<void> {
  typeOf((await work.peek(''))?.error?.code).is<ErrorCode | undefined>()
  typeOf((await work.jobs('sweep')).jobs[0]?.error?.code).is<ErrorCode | undefined>()
  typeOf((await work.schedules())[0]?.lastError?.code).is<ErrorCode | undefined>()
  for (const { error } of await work.dead('sweep')) typeOf(error.code).is<ErrorCode>()
  for await (const { error } of work.gather('uptime')) if (error) typeOf(error.code).is<ErrorCode>()
  for (const [, error] of (await work.gather('uptime').result()).errors) typeOf(error.code).is<ErrorCode>()
  for (const { error } of await plain.dead('any')) error.code satisfies string | undefined
}

export function validators(): void {
  const toDate = some<StandardSchema<string, Date>>()
  plain.serve('any', (date) => typeOf(date).is<Date>(), { input: toDate })
  plain.serve('any', (input) => typeOf(input).is<unknown>(), { concurrency: 1 })
  work.serve('isOpen', () => true, { input: toDate })
  // @ts-expect-error: the handler gets a date
  plain.serve('any', (text: string) => text, { input: toDate })
  // @ts-expect-error: the schema has a string
  work.serve('price', () => 1, { input: toDate })
}

export async function partsLeftOut(): Promise<void> {
  const services = new Dispatcher(new Telepathine<Pick<Shop, 'services'>>(0))
  services.serve('any', (count: number) => count, { durable: true })
  services.serve('any', (date) => typeOf(date).is<Date>(), { durable: true, input: some<StandardSchema<Date>>() })
  typeOf(await services.enqueue('any')).is<string>()
  // @ts-expect-error: unknown service
  services.serve('pirce', () => 1)
  const jobs = new Dispatcher(new Telepathine<Pick<Shop, 'jobs'>>(0))
  jobs.serve('any', (count: number) => count)
  typeOf(await jobs.request<Date>('any')).is<Date>()
  // @ts-expect-error: wrong result
  jobs.serve('invoice', () => 1, { durable: true })
}

export function servingJobs(): void {
  const options = { durable: true, concurrency: 2 }
  work.serve('sweep', () => undefined, options)
  // @ts-expect-error: without `durable`, no job would ever run
  work.serve('sweep', () => undefined)
  // @ts-expect-error: also with other options
  work.serve('sweep', () => undefined, { concurrency: 2 })
  const jobs = new Dispatcher(new Telepathine<Pick<Shop, 'jobs'>>(0))
  // @ts-expect-error: unknown job, although a service may have any name
  jobs.serve('invioce', () => '', { durable: true })
}

export function emitted(): void {
  work.serve('tail', (file, call) => void call.emit(file))
  work.serve('tail', (file) => work.stream('tail', file))
  work.serve('tail', async () => some<AsyncIterable<string>>())
  work.serve('tail', () => some<ReadableStream<string>>())
  work.serve('sweep', (_, call) => void call.emit({ percent: 50 }), { durable: true })
  // @ts-expect-error: `stream` would yield this text as a number
  work.serve('price', (_, call) => (void call.emit('half'), 1))
  // @ts-expect-error: the return value is the last value of the stream
  work.serve('tail', async function* (file) {
    yield file
    return 1
  })
}

interface Exports {
  services: { count(): number; rows(): AsyncIterable<string> }
  jobs: { count(): number; rows(): AsyncIterable<string>; find(): string | undefined; seek(): string | null }
}

export function progress(exports: Dispatcher<Exports>): void {
  exports.serve('count', (_, call) => (void call.emit('half'), 1), { durable: true })
  typeOf(exports.stream('count')).is<ValueStream>()
  typeOf(exports.stream('rows')).is<ValueStream<string>>()
  typeOf(work.stream('price', 'tea')).is<ValueStream<number>>()
  exports.serve('seek', (_, call) => (void call.emit({ percent: 50 }), null), { durable: true })
  exports.serve('find', (_, call) => void call.emit('half'), { durable: true })
  // @ts-expect-error: `outcome` would return this progress as a string
  exports.serve('find', (_, call) => void call.emit({ percent: 50 }), { durable: true })
}

export function optionalByVoid(loose: Dispatcher<{ jobs: { find(): string | void; send(): void } }>): void {
  loose.serve('send', (_, call) => void call.emit(50), { durable: true })
  // @ts-expect-error: as with `string | undefined`
  loose.serve('find', (_, call) => void call.emit(50), { durable: true })
}

interface Rare {
  services: {
    optional?(count: number): string
    parse(text: string): ReturnType<typeof JSON.parse>
  }
}

export async function rareServices(rare: Dispatcher<Rare>): Promise<void> {
  rare.serve('optional', (count) => count.toFixed())
  typeOf(await rare.request('optional', 1)).is<string>()
  rare.serve('parse', () => 1)
}

export async function disposal(): Promise<void> {
  using served = work.serve('uptime', () => 1)
  await using awaited = work.serve('price', () => 1)
  await using led = work.lead('cleaner', () => undefined)
  await served({ grace: 1 })
}
