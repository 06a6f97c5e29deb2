import { dirname, join } from 'node:path'
import ts from 'typescript'
import { Defaults } from './defaults.js'

/** A name that users can import, and the entry point that exports it. */
interface PublicName {
  readonly door: string
  readonly name: string
  /** Whether this is a type-only export, such as a class that users can't construct. */
  readonly isType: boolean
}

/**
 * Renders the exports of each entry point as a `declare module` block, with one line per member. References to other
 * entry points become imports. Internal, private and protected members are omitted.
 *
 * @param doors the source file of each entry point, by import specifier
 */
export function declarations(root: string, doors: ReadonlyMap<string, string>): string {
  const { sources, program, outputOf } = compile(root, [...doors.values()])
  const checker = program.getTypeChecker()
  const exported = new Map(
    [...doors].map(([door, source]) => {
      const file = program.getSourceFile(outputOf(source))
      const module = file && checker.getSymbolAtLocation(file)
      return [door, module === undefined ? [] : checker.getExportsOfModule(module)] as const
    }),
  )
  const publicNames = new Map<ts.Symbol, PublicName[]>()
  for (const [door, symbols] of exported) {
    for (const symbol of symbols.filter(({ name }) => name !== 'default')) {
      const target = resolve(checker, symbol)
      const name = { door, name: symbol.name, isType: isTypeOnly(symbol) }
      publicNames.set(target, [...(publicNames.get(target) ?? []), name])
    }
  }
  const defaults = new Defaults(sources, (path) => path.replace(outputOf(''), root).replace(/\.d\.ts$/, '.ts'))
  return [...exported]
    .map(([door, symbols]) => {
      const writer = new DoorWriter(checker, door, publicNames, defaults)
      const lines = symbols.flatMap((symbol) => writer.write(symbol))
      return moduleText(door, [...writer.imports(), ...lines])
    })
    .join('\n')
}

/** Wraps lines of the API snapshot in a `declare module` block. */
export function moduleText(name: string, lines: readonly string[]): string {
  return `declare module '${name}' {\n${lines.map((line) => `  ${line}\n`).join('')}}\n`
}

/** Compiles the sources to in-memory declaration files, and creates a second program from those. */
function compile(root: string, paths: readonly string[]) {
  const file = join(root, 'build/tsconfig.build.json')
  const { config } = ts.readConfigFile(file, (path) => ts.sys.readFile(path)) as { config: object }
  const { options } = ts.parseJsonConfigFileContent(config, ts.sys, dirname(file))
  const outDir = join(root, 'declarations')
  const outputOf = (path: string): string => join(outDir, path.replace(/\.ts$/, '.d.ts'))
  const sources = ts.createProgram(
    paths.map((path) => join(root, path)),
    {
      ...options,
      outDir,
      declarationDir: outDir,
      rootDir: root,
      emitDeclarationOnly: true,
      declarationMap: false,
      removeComments: true,
    },
  )
  const emitted = new Map<string, string>()
  sources.emit(undefined, (path, text) => emitted.set(path, text))
  const host = ts.createCompilerHost(options)
  const { fileExists, readFile, getSourceFile } = host
  host.fileExists = (path) => emitted.has(path) || fileExists(path)
  host.readFile = (path) => emitted.get(path) ?? readFile(path)
  host.getSourceFile = (path, language, ...rest) => {
    const text = emitted.get(path)
    return text === undefined ? getSourceFile(path, language, ...rest) : ts.createSourceFile(path, text, language, true)
  }
  delete host.directoryExists
  return { sources, program: ts.createProgram(paths.map(outputOf), { ...options, noEmit: true }, host), outputOf }
}

function resolve(checker: ts.TypeChecker, symbol: ts.Symbol): ts.Symbol {
  return symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol
}

function isTypeOnly(exported: ts.Symbol): boolean {
  return (
    exported.declarations?.some(
      (node) => ts.isExportSpecifier(node) && (node.isTypeOnly || node.parent.parent.isTypeOnly),
    ) ?? false
  )
}

/** Renders the exports of one entry point. */
class DoorWriter {
  readonly #checker: ts.TypeChecker
  readonly #door: string
  readonly #publicNames: ReadonlyMap<ts.Symbol, readonly PublicName[]>
  readonly #defaults: Defaults
  /** The names to import, by module. */
  readonly #imports = new Map<string, Set<string>>()

  constructor(
    checker: ts.TypeChecker,
    door: string,
    publicNames: ReadonlyMap<ts.Symbol, readonly PublicName[]>,
    defaults: Defaults,
  ) {
    this.#checker = checker
    this.#door = door
    this.#publicNames = publicNames
    this.#defaults = defaults
  }

  imports(): string[] {
    const sorted = [...this.#imports].sort(([a], [b]) => a.localeCompare(b))
    return sorted.map(([from, names]) => `import { ${[...names].sort().join(', ')} } from '${from}'`)
  }

  write(exported: ts.Symbol): string[] {
    const symbol = resolve(this.#checker, exported)
    const { name } = exported
    if (name === 'default') return [`export { ${this.#publicNames.get(symbol)?.[0]?.name} as default }`]
    return (symbol.declarations ?? []).flatMap((node) => {
      if (ts.isVariableDeclaration(node)) return `export const ${name}: ${this.#text(node.type)}`
      if (ts.isFunctionDeclaration(node)) {
        return this.#member(node).replace(/^.*?function \w+/, `export function ${name}`)
      }
      const parameters =
        ts.isClassLike(node) || ts.isInterfaceDeclaration(node) || ts.isTypeAliasDeclaration(node)
          ? node.typeParameters?.map((each) => this.#text(each)).join(', ')
          : undefined
      const head = parameters === undefined ? name : `${name}<${parameters}>`
      if (ts.isTypeAliasDeclaration(node)) return `export type ${head} = ${this.#text(node.type)}`
      if (!ts.isClassDeclaration(node) && !ts.isInterfaceDeclaration(node)) {
        throw new Error(`${name}: no rule to write a ${ts.SyntaxKind[node.kind]}`)
      }
      const { heritage, members } = this.#body(node)
      const isClass = ts.isClassDeclaration(node) && !isTypeOnly(exported)
      // A class that is exported only as a type can't be constructed or extended.
      const shown = isClass
        ? members
        : members.filter(
            (member) =>
              !ts.isConstructorDeclaration(member) &&
              !(ts.getCombinedModifierFlags(member as ts.Declaration) & ts.ModifierFlags.Static),
          )
      const bases = heritage.length === 0 ? '' : ` extends ${heritage.join(', ')}`
      const isAbstract = (ts.getCombinedModifierFlags(node) & ts.ModifierFlags.Abstract) !== 0
      const kind = isClass ? (isAbstract ? 'abstract class' : 'class') : 'interface'
      return [`export ${kind} ${head}${bases} {`, ...shown.map((member) => `  ${this.#member(member)}`), '}']
    })
  }

  /**
   * Returns the base types and members of a class or interface. If users can't import or extend a base type, its
   * members are listed directly instead.
   */
  #body(node: ts.ClassDeclaration | ts.InterfaceDeclaration): {
    heritage: string[]
    members: (ts.ClassElement | ts.TypeElement)[]
  } {
    const hidden = ts.ModifierFlags.Private | ts.ModifierFlags.Protected
    const members = [...node.members].filter(
      (member) =>
        !(member.name && ts.isPrivateIdentifier(member.name)) && !(ts.getCombinedModifierFlags(member) & hidden),
    )
    const heritage: string[] = []
    for (const base of node.heritageClauses?.flatMap(({ types }) => [...types]) ?? []) {
      const symbol = this.#checker.getSymbolAtLocation(base.expression)
      const target = symbol && resolve(this.#checker, symbol)
      const constant = target?.declarations?.find(ts.isVariableDeclaration)
      if (constant?.type && ts.isTypeQueryNode(constant.type)) {
        heritage.push(this.#text(constant.type.exprName))
        continue
      }
      const declared = target?.declarations?.find(
        (each) => ts.isClassDeclaration(each) || ts.isInterfaceDeclaration(each),
      )
      const names = target && this.#publicNames.get(target)
      const isHidden = names?.every(({ isType }) => isType && ts.isClassDeclaration(node)) ?? true
      if (declared && isHidden && this.#defaults.knows(declared)) {
        const inherited = this.#body(declared)
        const own = new Set(members.map((member) => member.name?.getText()))
        members.push(...inherited.members.filter((member) => !own.has(member.name?.getText())))
        heritage.push(...inherited.heritage)
      } else {
        heritage.push(this.#text(base))
      }
    }
    return { heritage, members }
  }

  #member(node: ts.ClassElement | ts.TypeElement | ts.FunctionDeclaration): string {
    const defaults = this.#defaults.of(node)
    return this.#text(node).replace(/;$/, '') + (defaults === '' ? '' : ` // default ${defaults}`)
  }

  /** Returns a node's source on one line, using the public name of each referenced type. */
  #text(node: ts.Node | undefined): string {
    if (node === undefined) return 'any'
    const edits: { readonly from: number; readonly to: number; readonly text: string }[] = []
    const visit = (each: ts.Node): void => {
      if (ts.isIdentifier(each) && isReference(each)) {
        edits.push({ from: each.getStart(), to: each.end, text: this.#nameOf(each) })
      }
      ts.forEachChild(each, visit)
    }
    visit(node)
    const start = node.getStart()
    let text = node.getText()
    for (const edit of edits.reverse()) {
      text = text.slice(0, edit.from - start) + edit.text + text.slice(edit.to - start)
    }
    return text.replaceAll(/\s+/g, ' ').replaceAll('; }', ' }')
  }

  /**
   * Returns the name that this entry point uses for a referenced symbol, and adds an import if the symbol is declared
   * elsewhere.
   */
  #nameOf(node: ts.Identifier): string {
    const symbol = this.#checker.getSymbolAtLocation(node)
    const target = symbol && resolve(this.#checker, symbol)
    const names = target && this.#publicNames.get(target)
    const here = names?.find(({ door }) => door === this.#door)
    if (here) return here.name
    const there = names?.[0]
    if (there) {
      const isTaken = [...this.#publicNames.values()]
        .flat()
        .some(({ door, name }) => door === this.#door && name === there.name)
      return isTaken ? `import('${there.door}').${there.name}` : this.#import(there.door, there.name, there.name)
    }
    const declaration = symbol?.declarations?.[0]
    const { text } = node
    if (declaration && ts.isImportSpecifier(declaration)) {
      const from = declaration.parent.parent.parent.moduleSpecifier as ts.StringLiteral
      const name = declaration.propertyName?.text ?? text
      if (!from.text.startsWith('.')) return this.#import(from.text, name === text ? text : `${name} as ${text}`, text)
    }
    if (declaration && ts.isImportClause(declaration)) {
      const from = declaration.parent.moduleSpecifier as ts.StringLiteral
      return this.#import(from.text, `default as ${text}`, text)
    }
    const isHidden = target?.declarations?.some(
      (each) => !ts.isTypeParameterDeclaration(each) && !ts.isParameter(each) && this.#defaults.knows(each),
    )
    if (isHidden) throw new Error(`${this.#door} refers to ${text}, which no door exports`)
    return text
  }

  #import(from: string, name: string, as: string): string {
    const names = this.#imports.get(from) ?? new Set()
    this.#imports.set(from, names.add(name))
    return as
  }
}

/** Whether an identifier refers to another declaration, as opposed to naming a member, parameter or label. */
function isReference(node: ts.Identifier): boolean {
  const { parent } = node
  if (ts.isPropertyAccessExpression(parent)) return parent.expression === node
  if (ts.isQualifiedName(parent)) return parent.left === node
  return (
    ts.isTypeReferenceNode(parent) ||
    ts.isTypeQueryNode(parent) ||
    ts.isExpressionWithTypeArguments(parent) ||
    ts.isComputedPropertyName(parent)
  )
}
