import { describeValue, invalidArgument } from '../common/arguments.js'
import { TelepathineError } from '../common/errors.js'
import { checkFunction, integerFrom, isOptionsObject, OptionReader } from '../common/options.js'
import { checkNoExtraArguments } from '../common/extra-arguments.js'
import { checkDuration } from '../common/time/times.js'
import type { CloseReason, Entity, EntityDefinition, EntityType } from './types.js'

/** An entity method or hook. */
export type EntityFunction = (entity: Entity, ...args: unknown[]) => unknown

/** A validated entity definition, with the defaults filled in. */
export interface ResolvedDefinition {
  readonly name: string
  readonly state: (key: string) => unknown
  readonly version: number
  readonly migrate: ((state: unknown, from: number) => unknown) | undefined
  readonly idleMs: number
  readonly open: EntityFunction | undefined
  readonly close: ((entity: Entity, reason: CloseReason) => unknown) | undefined
  readonly methods: ReadonlyMap<string, EntityFunction>
}

const definitionReader = new OptionReader<Omit<ResolvedDefinition, 'name' | 'idleMs'> & { readonly idleMS: number }>({
  state: checkEntityFunction,
  version: integerFrom(1, 2 ** 31),
  migrate: checkEntityFunction,
  idleMS: checkDuration,
  open: checkEntityFunction,
  close: checkEntityFunction,
  methods: checkMethods,
})

/** Method names that aren't allowed, because `await` and `JSON.stringify` would call them on a stub. */
const reservedNames = new Set(['then', 'toJSON'])

const methodsRule = 'a plain object with at least one function'

const definitions = new WeakMap<object, ResolvedDefinition>()

// The default for `Methods` must not refer to `State`. If it did, TypeScript would resolve `State` too early, before
// inferring it from `state: (key) => …`.
/**
 * Defines an entity type. Pass the result to {@link Entities} on every peer that hosts or calls these entities.
 *
 * @param name The type's name: 1 to 100 characters, limited to letters, digits, `-`, `_`, `.` and `:`.
 * @throws A `TelepathineError` with code `ERR_KEY` if the name is invalid, or `ERR_OPTION`.
 */
export function defineEntity<State = undefined, Methods = object, Event = unknown>(
  name: string,
  definition: EntityDefinition<State, Methods, Event>,
): EntityType<Methods, Event> {
  checkNoExtraArguments('defineEntity()', arguments, 2, 'put all options in the definition')
  if (typeof name !== 'string' || !/^[\w.:-]{1,100}$/.test(name)) {
    throw invalidArgument('name', name, '1 to 100 letters, digits, -, _, . or :', 'ERR_KEY')
  }
  const { state, version = 1, migrate, idleMS = 60_000, open, close, methods } = definitionReader.read(definition)
  if (methods === undefined) throw invalidArgument('option methods', methods, methodsRule)
  if (version > 1 && migrate === undefined) {
    throw invalidArgument('option migrate', migrate, `a function that converts earlier states to version ${version}`)
  }
  const type = Object.freeze({ name })
  definitions.set(type, {
    name,
    state: state ?? (() => undefined),
    version,
    migrate,
    idleMs: idleMS,
    open,
    close,
    methods,
  })
  return type
}

/** @throws TelepathineError `ERR_OPTION` */
export function getDefinition(type: unknown): ResolvedDefinition {
  const definition = definitions.get(type as object)
  if (definition === undefined) throw invalidArgument('type', type, 'the result of defineEntity()')
  return definition
}

function checkMethods(option: string, methods: unknown): Map<string, EntityFunction> {
  const entries = isOptionsObject(methods) ? Object.entries(methods) : []
  if (entries.length === 0) throw invalidArgument(option, methods, methodsRule)
  return new Map(
    entries.map(([name, method]) => {
      if (reservedNames.has(name)) {
        throw new TelepathineError(
          'ERR_OPTION',
          `a method must not be named then or toJSON, got ${describeValue(name)}`,
        )
      }
      return [name, checkEntityFunction<EntityFunction>(`${option}.${name}`, method).bind(methods)]
    }),
  )
}

function checkEntityFunction<Callback>(name: string, value: unknown): Callback {
  const callback = checkFunction<Callback>(name, value)
  if (!Object.prototype.toString.call(callback).includes('Generator')) return callback
  throw new TelepathineError('ERR_OPTION', `${name} must be a function, got a generator: use emit() and listen()`)
}
