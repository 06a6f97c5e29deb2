import { join } from 'node:path'
import ts from 'typescript'
import { type Declaration, type Member, type Module, parseSurface, type Shape, typeText } from './parse.js'
import { type Use, usesOf } from './uses.js'

/** A compatibility check between an old and a new type, which the compiler evaluates. */
interface Question {
  readonly module: string
  readonly what: string
  /** The type parameters of the enclosing declaration. */
  readonly parameters: string
  /**
   * Type parameters that the declaration has gained since the old snapshot. Existing programs don't pass these, so
   * their defaults apply.
   */
  readonly added: string
  readonly before: Shape
  readonly now: readonly Shape[]
  readonly use: Use
}

/**
 * Finds the breaking changes between two API snapshots: removed names, members and flags, newly required arguments and
 * options, incompatible types, and changed defaults. Additions aren't breaking, including new entries in a list of
 * literals such as the error codes.
 *
 * @returns one line per breaking change
 */
export function narrowings(before: string, now: string): string[] {
  const [old, present] = [parseSurface(before), parseSurface(now)]
  const [oldUses, presentUses] = [usesOf(old), usesOf(present)]
  const found: string[] = []
  const questions: Question[] = []
  for (const [module, { declarations }] of old) {
    for (const [name, declaration] of declarations) {
      const what = `${module}: ${name}`
      const other = present.get(module)?.declarations.get(name)
      if (!other) {
        found.push(`${what} is gone`)
        continue
      }
      const compared = compare(what, declaration, other, oldUses.get(declaration) ?? new Set())
      // `TelepathineEvents` may gain required members, because users never pass a value of that type to the library.
      // Parameter types only use it to look up event names.
      const isTaken = name !== 'TelepathineEvents' && presentUses.get(other)?.has('taken') === true
      const demanded = demands(declaration, other, isTaken)
      found.push(...compared.found, ...demanded.map((key) => `${what}.${key} must now be given`))
      questions.push(...compared.questions.map((question) => ({ ...question, module })))
    }
  }
  return [...found, ...answers(questions, old, present, now)]
}

function compare(what: string, before: Declaration, now: Declaration, uses: ReadonlySet<Use>) {
  const found: string[] = []
  const questions: Omit<Question, 'module'>[] = []
  const isType = (kind: Declaration['kind']): boolean => kind === 'interface' || kind === 'type'
  if (before.kind !== now.kind && !isType(before.kind)) found.push(`${what} is no ${before.kind} any more`)
  const required = now.parameters.filter((parameter) => !parameter.default).length
  if (now.parameters.length < before.parameters.length || required > before.parameters.length) {
    found.push(`${what} takes other type parameters`)
  }
  for (const [i, parameter] of before.parameters.entries()) {
    const [was, is] = [parameter, now.parameters[i]].map((each) => each?.default?.getText())
    if (was !== undefined && was !== is) found.push(`${what} had the default type ${was}, and has ${is ?? 'none'}`)
  }
  const parameters = listText(before.parameters)
  const added = listText(now.parameters.slice(before.parameters.length))
  const ask = (what: string, before: Shape, now: readonly Shape[], use: Use): void => {
    // A tuple type represents an event's arguments. Compare tuples as listener signatures, because adding an argument
    // doesn't break existing listeners.
    const areValues = use === 'given' && [before, ...now].every(({ type }) => type.startsWith('['))
    if (!areValues) return void questions.push({ what, parameters, added, before, now, use })
    const [listener, ...listeners] = [before, ...now].map(({ type }) => typeShape(`(...values: ${type}) => void`))
    if (listener) questions.push({ what, parameters, added, before: listener, now: listeners, use: 'taken' })
  }
  if ((before.kind === 'type') !== (now.kind === 'type')) {
    for (const use of uses) ask(what, wholeType(before), [wholeType(now)], use)
    return { found, questions }
  }
  const self = typeText(what.split(': ')[1] ?? '', before.parameters)
  for (const base of before.bases.map((each) => each.getText())) {
    if (now.bases.some((each) => each.getText() === base)) continue
    ask(what, typeShape(base), [typeShape(self)], 'given')
    // Compare the keys too, because assignability alone doesn't detect that an optional property was removed.
    ask(what, typeShape(`keyof ${base}`), [typeShape(`keyof ${self}`)], 'taken')
  }
  for (const [key, member] of before.members) {
    const path = key === '' ? what : `${what}.${key}`
    const other = now.members.get(key)
    if (!other) {
      found.push(`${path} is gone`)
      continue
    }
    const differences = compareFlags(member, other, before.kind, uses)
    found.push(...differences.map((difference) => `${path} ${difference}`))
    for (const shape of member.shapes) {
      if (other.shapes.some(({ type }) => type === shape.type)) continue
      // Report a change from `any` directly. Every type is assignable to and from `any`, so the compiler would accept
      // it.
      if (shape.type === 'any') found.push(`${path} is not any now`)
      const isSet = before.kind === 'class' && !member.isReadonly
      for (const use of isSet ? (['given', 'taken'] as const) : uses) ask(path, shape, other.shapes, use)
    }
  }
  return { found, questions }
}

function listText(parameters: readonly ts.TypeParameterDeclaration[]): string {
  return parameters.length === 0 ? '' : `<${parameters.map((each) => each.getText()).join()}>`
}

/** Returns the names of newly added required members. These break existing programs, which don't provide them. */
function demands(before: Declaration, now: Declaration, isTaken: boolean): string[] {
  return [...now.members].flatMap(([key, { shapes, isOptional }]) => {
    if (before.members.has(key) || before.kind === 'type' || now.kind === 'type') return []
    if (key === 'constructor') return shapes.every(({ arity }) => arity > 0) ? [key] : []
    return isTaken && !isOptional && !key.startsWith('[') ? [key] : []
  })
}

function compareFlags(before: Member, now: Member, kind: Declaration['kind'], uses: ReadonlySet<Use>): string[] {
  const found: string[] = []
  if (uses.has('taken') && before.isOptional && !now.isOptional) found.push('must now be given')
  if (uses.has('given') && !before.isOptional && now.isOptional) found.push('may now be missing')
  if (kind === 'class' && !before.isReadonly && now.isReadonly) found.push('can no longer be set')
  if (before.defaults !== undefined && !valuesOf(now.defaults).startsWith(valuesOf(before.defaults))) {
    found.push(`had the default ${before.defaults}, and has ${now.defaults ?? 'none'}`)
  }
  return found
}

/** Strips the parameter names from a list of defaults, because callers don't depend on them. */
function valuesOf(defaults = ''): string {
  return defaults
    .split(', ')
    .map((each) => each.replace(/^[a-z]\w* (?=\S)/i, ''))
    .join(', ')
}

function typeShape(type: string): Shape {
  return { type, arity: 0, node: ts.factory.createNull() }
}

/** Converts an interface to an object type, so that it can be compared with a type alias. */
function wholeType({ kind, members }: Declaration): Shape {
  const [only] = members.get('')?.shapes ?? []
  if (kind === 'type' && only) return only
  const lines = [...members].flatMap(
    ([key, { shapes, isOptional }]) =>
      `${key}${isOptional ? '?' : ''}: ${shapes.map(({ type }) => `(${type})`).join(' & ')}`,
  )
  return typeShape(`{ ${lines.join('; ')} }`)
}

/**
 * Runs the compatibility checks in the TypeScript compiler, and returns the failures. Type names resolve to their
 * current declarations in both the old and the new type. That is safe because each of those declarations is also
 * checked separately.
 */
function answers(
  questions: readonly Question[],
  old: ReadonlyMap<string, Module>,
  present: ReadonlyMap<string, Module>,
  now: string,
): string[] {
  if (questions.length === 0) return []
  const folder = import.meta.dirname
  const files = new Map([[join(folder, 'now.d.ts'), now]])
  for (const module of new Set(questions.map((question) => question.module))) {
    const declared = [...(present.get(module)?.declarations.keys() ?? [])]
    const imports = new Map([...(old.get(module)?.imports ?? []), ...(present.get(module)?.imports ?? [])])
    for (const name of declared) imports.delete(name)
    const types = questions.flatMap((question, i) =>
      question.module !== module
        ? []
        : // Wrap the types in functions, so that the compiler unifies their type parameters.
          [question.before, ...question.now].map(
            ({ type }, j) =>
              `type of${i}_${j}${question.added} = ${question.parameters}() => ${type}\n` +
              `export type q${i}_${j} = of${i}_${j}`,
          ),
    )
    const text = [...imports.values(), `import { ${declared.join(', ')} } from '${module}'`, ...types].join('\n')
    files.set(join(folder, `${module.replaceAll('/', '-')}.ts`), text)
  }
  const { checker, aliases } = compile(files)
  return questions.flatMap((question, i) => {
    const [before, ...shapes] = [question.before, ...question.now].map((_, j) => aliases.get(`q${i}_${j}`) as ts.Type)
    const isKept = shapes.some((type, j) => {
      const arity = question.now[j]?.arity ?? 0
      if (question.use === 'taken') return checker.isTypeAssignableTo(before as ts.Type, type)
      if (arity > question.before.arity) return false
      return checker.isTypeAssignableTo(type, before as ts.Type) || isLongerList(checker, before as ts.Type, type)
    })
    if (isKept) return []
    const change = `was ${question.before.type}, is ${question.now.map(({ type }) => type).join(' and ')}`
    return `${question.what} ${question.use === 'taken' ? 'takes' : 'has'} another type: ${change}`
  })
}

/**
 * Caches the parsed files of TypeScript's standard library and of dependencies, which are the same for every
 * compilation.
 */
const parsed = new Map<string, ts.SourceFile | undefined>()

/** Compiles in-memory files, and resolves their type aliases. */
function compile(files: ReadonlyMap<string, string>) {
  const options: ts.CompilerOptions = {
    strict: true,
    exactOptionalPropertyTypes: true,
    noEmit: true,
    types: ['node'],
    target: ts.ScriptTarget.ES2023,
    module: ts.ModuleKind.NodeNext,
    lib: ['lib.es2023.d.ts', 'lib.esnext.disposable.d.ts'],
  }
  const host = ts.createCompilerHost(options)
  const { fileExists, readFile, getSourceFile } = host
  host.fileExists = (path) => files.has(path) || fileExists(path)
  host.readFile = (path) => files.get(path) ?? readFile(path)
  host.getSourceFile = (path, language, ...rest) => {
    const text = files.get(path)
    if (text !== undefined) return ts.createSourceFile(path, text, language, true)
    if (!parsed.has(path)) parsed.set(path, getSourceFile(path, language, ...rest))
    return parsed.get(path)
  }
  const program = ts.createProgram([...files.keys()], options, host)
  const checker = program.getTypeChecker()
  const messages = (path: string): string[] =>
    program
      .getSemanticDiagnostics(program.getSourceFile(path))
      .map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, ' '))
  const aliases = new Map<string, ts.Type>()
  for (const path of files.keys()) {
    for (const node of program.getSourceFile(path)?.statements ?? []) {
      if (ts.isTypeAliasDeclaration(node)) aliases.set(node.name.text, checker.getTypeFromTypeNode(node.type))
    }
  }
  return { checker, aliases, messages }
}

/** Returns the compiler errors in an API snapshot. They matter because an unresolved name would match any type. */
export function mistakes(listed: string): string[] {
  const path = join(import.meta.dirname, 'now.d.ts')
  return compile(new Map([[path, listed]])).messages(path)
}

/** Whether both types are lists of literals, and the new list contains every old entry. */
function isLongerList(checker: ts.TypeChecker, before: ts.Type, now: ts.Type): boolean {
  const [old, present] = [before, now].map((type) => {
    const [signature] = type.getCallSignatures()
    const returned = signature?.getReturnType()
    if (!returned) return []
    const listed = checker.isTupleType(returned) ? checker.getTypeArguments(returned as ts.TypeReference) : [returned]
    return listed.flatMap((each) => (each.isUnion() ? each.types : [each]))
  })
  return (
    old !== undefined &&
    present !== undefined &&
    [...old, ...present].every((type) => type.isLiteral()) &&
    old.every((type) => present.includes(type))
  )
}
