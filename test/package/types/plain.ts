/** Type tests for programs without a schema. */
import {
  type HearHandler,
  type Known,
  type Presence,
  type Stream,
  Telepathine,
  type TelepathineEvents,
} from 'telepathine'
import { Simulation } from 'telepathine/simulation'
import {
  type Call,
  type CallOptions,
  Dispatcher,
  type Handler,
  type ServeOptions,
  type Settled,
  type Withdraw,
} from 'telepathine/work'
import { some, typeOf } from './expect.js'

const peer = new Telepathine(0)
const work = new Dispatcher(peer)

export async function typeArguments(name: string): Promise<void> {
  typeOf(peer.get(name)).is<unknown>()
  typeOf(peer.get<number>(name)).is<number | undefined>()
  typeOf(peer.getRemote<number>(name, name)).is<number | undefined>()
  typeOf(peer.map<Date>(name).get(name)).is<Date | undefined>()
  typeOf(peer.presence<Date>(name)).is<Presence<Date>>()
  typeOf(peer.watch('a:*')).is<Stream<Known>>()
  peer.hear<Date>(name, (date) => date.getTime())
  peer.know(name, (_, date: Date) => date)
  peer.on<'peer:start'>('peer:start', (started) => started.length)
  work.serve<Date>(name, (date) => date.getTime())
  work.serve(name, (input) => typeOf(input).is<unknown>())
  typeOf(await work.request<Date>(name)).is<Date>()
  typeOf(await work.outcome<Date>(name)).is<Date>()
  typeOf(await work.enqueue(name)).is<string>()
  const load: number | undefined = peer.get('load')
  const date: Date = await work.request(name)
  const outcome: Date = await work.outcome(await work.enqueue(name))
}

export function listeners<E extends keyof TelepathineEvents>(name: E): void {
  peer.on(name, (...values: TelepathineEvents[E]) => values)
  peer.on('peer:stop', (stopped: number) => stopped).once('own', (value) => value.any.field)
  peer.on('peer:stop', (_, reason) => typeOf(reason).is<'left' | 'failed'>())
  peer.hear('a', function () {
    typeOf(this).is<Telepathine>()
  })
}

export function functionsThatEnd(): void {
  const ends = [peer.hear('a', () => 0), peer.know('a', () => 0), peer.presence('a').track('b')]
  ends.push(() => undefined)
  let withdraw = work.serve('a', () => 0)
  withdraw = async () => undefined
}

export function derivedTypes(found: unknown): void {
  typeOf(some<Parameters<Telepathine['set']>>()).is<[string, unknown, (number | undefined)?]>()
  typeOf(some<Parameters<Telepathine['hear']>>()).is<[string, HearHandler]>()
  typeOf(some<Parameters<Telepathine['on']>[0]>()).is<Parameters<Telepathine['off']>[0]>()
  typeOf(some<Parameters<Dispatcher['request']>>()).is<[string, unknown?, (CallOptions | undefined)?]>()
  typeOf(some<ReturnType<Telepathine['know']>>()).is<() => void>()
  typeOf(some<ReturnType<Dispatcher['serve']>>()).is<Withdraw>()
  new Dispatcher(some<InstanceType<typeof Telepathine>>()).serve('a', (date: Date) => date)
  some<InstanceType<typeof Telepathine>>().get<Date>('a')?.getTime()
  peer satisfies InstanceType<typeof Telepathine>
  new Logged(0) satisfies ConstructorParameters<typeof Dispatcher>[0]
  typeOf(new Simulation().add()).is<Telepathine>()
  work.serve('a', (text: string) => text, some<Parameters<Dispatcher['serve']>[2]>())
  work.serve('a', (text: string) => text, some<ServeOptions>())
  peer.say(...some<Parameters<Telepathine['say']>>())
  peer.set.bind(peer, 'a')(1)
  if (found instanceof Telepathine) found.on('own', () => found.get<Date>('a')?.getTime())
  if (found instanceof Dispatcher) void found.request<Date>('a').then((date) => date.getTime())
}

export class Logged extends Telepathine {
  readonly schema = 'own'

  override set(key: string, value: unknown, expiresAt?: number): boolean {
    return super.set(key, value, expiresAt)
  }

  override get<T = unknown>(key: string): T | undefined {
    return super.get<T>(key)
  }

  override say(event: string, data?: unknown): boolean {
    return super.say(event, data)
  }

  override hear<T = unknown>(event: string, heard: HearHandler<T>): () => void {
    const off = super.hear(event, heard)
    return () => off()
  }

  override on(name: string, listener: (...values: unknown[]) => void): this {
    return super.on(name, listener)
  }
}

export class Timed extends Dispatcher {
  constructor(logged: Logged) {
    super(logged, { stacks: true })
  }

  override serve<I = unknown>(name: string, handler: Handler<I>, options?: ServeOptions): Withdraw {
    return super.serve(name, handler, options)
  }

  override async request<T = unknown>(name: string, input?: unknown, options?: CallOptions): Promise<T> {
    return super.request(name, input, options)
  }
}

export class Fake implements Pick<Dispatcher, 'enqueue' | 'peek' | 'serve'> {
  async enqueue(name: string): Promise<string> {
    return name
  }

  async peek<T>(): Promise<Settled<T>> {
    return { error: some<NodeJS.ErrnoException>() }
  }

  serve(_name: string, _handler: Handler): Withdraw {
    return async () => undefined
  }
}

export const mock: Partial<Telepathine> = {
  set: (key, value) => (key = key.trim()) === value,
  say: (event, data) => event === data,
  hear: () => () => undefined,
  get: () => undefined,
}

export const emitter: Pick<Call, 'emit'> = { emit: async (chunk) => typeOf(chunk).is<unknown>() }
export const own: { request<T>(name: string, input?: unknown): Promise<T> } = work
export const fromSubclass: Dispatcher = new Dispatcher(new Logged(0))
typeOf(new Dispatcher(new Logged(0))).is<Dispatcher>()
